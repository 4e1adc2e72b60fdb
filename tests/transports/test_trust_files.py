"""CA files and revocation lists, as operators edit them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from revstore.errors import ConfigError
from revstore_net.trust_files import parse_revoked, parse_trusted, trusted_pem
from tests.support.tls import drafts
from tests.support.tls.certificates import PEM, make_identity


def read_trusted(path, **options):
    return parse_trusted(path, Path(path).read_bytes(), **options)


def read_revoked(x509, path):
    return parse_revoked(x509, path, Path(path).read_bytes())


SAME = {
    "plain": lambda text: text,
    "CRLF": lambda text: text.replace(b"\n", b"\r\n"),
    "comment": lambda text: b"# caf\xe9\n" + text,
    "trailing spaces": lambda text: text.replace(b"\n", b" \t\n"),
    "blank lines": lambda text: text.replace(b"\n", b"\n\n"),
}
BYTE_ORDER_MARK = b"\xef\xbb\xbf"
DISABLED = {
    "BEGIN commented out": lambda text: b"# " + text,
    "END commented out": lambda text: text.replace(b"-----END", b"#-----END"),
    "all commented out": lambda text: re.sub(rb"(?m)^(?=.)", b"# ", text),
    "indented": lambda text: b"  " + text,
    "text after BEGIN": lambda text: text.replace(b"-\n", b"- old\n", 1),
    "renamed": lambda text: re.sub(rb"(BEGIN|END) ", rb"\1 OLD ", text),
    "UTF-16": lambda text: text.decode().encode("utf-16") + b"\n",
    "CR": lambda text: text.replace(b"\n", b"\r") + b"\n",
    "cut off": lambda text: text[:100] + b"\n",
}


@pytest.fixture
def issuers(tmp_path):
    return [make_identity(tmp_path, ca=True) for _ in range(2)]


def write(tmp_path, *parts):
    (tmp_path / "file").write_bytes(b"".join(parts))
    return str(tmp_path / "file")


def pem_crl(issuer):
    return x509.load_der_x509_crl(issuer.revoke(issuer)).public_bytes(PEM)


@pytest.mark.parametrize("form", [*SAME, *DISABLED])
@pytest.mark.parametrize("order", [1, -1])
def test_ca_file(tmp_path, issuers, caplog, form, order):
    """A block that is not intact is skipped with a warning, and the other one counts."""
    first, second = (issuer.certificate.public_bytes(PEM) for issuer in issuers)
    path = write(tmp_path, *[first, (SAME | DISABLED)[form](second)][::order])
    expected = issuers if form in SAME else issuers[:1]
    assert set(read_trusted(path)) == {
        issuer.certificate.public_bytes(Encoding.DER) for issuer in expected
    }
    assert ("ignoring a part" in caplog.text) == (form in DISABLED)


@pytest.mark.parametrize("form", DISABLED)
def test_ca_file_with_nothing_left(tmp_path, issuers, form):
    """Skipping the only CA is an error that names the line."""
    path = write(tmp_path, DISABLED[form](issuers[0].certificate.public_bytes(PEM)))
    with pytest.raises(ConfigError, match=r"contains no certificate.*line 1 "):
        read_trusted(path)


@pytest.mark.parametrize("form", [*SAME, *DISABLED])
@pytest.mark.parametrize("order", [1, -1])
def test_revocation_lists(tmp_path, issuers, form, order):
    """All lists in a file count, and none is ever skipped."""
    first, second = map(pem_crl, issuers)
    path = write(tmp_path, *[first, (SAME | DISABLED)[form](second)][::order])
    if form in SAME:
        assert read_revoked(x509, path) == {
            i.certificate.serial_number for i in issuers
        }
    else:
        with pytest.raises(ConfigError, match=r"line \d+ is not in an X509 CRL block"):
            read_revoked(x509, path)


def test_one_file_for_everything(tmp_path, issuers):
    """A CA's certificate, key and list may share a file."""
    issuer = issuers[0]
    path = write(
        tmp_path, *(Path(p).read_bytes() for p in issuer.pair), pem_crl(issuer)
    )
    assert read_trusted(path) == [issuer.certificate.public_bytes(Encoding.DER)]
    assert read_revoked(x509, path) == {issuer.certificate.serial_number}


def test_byte_order_mark(tmp_path, issuers):
    """Only a server's CA file loses the block that follows the mark, as in etcd."""
    pems = [issuer.certificate.public_bytes(PEM) for issuer in issuers]
    ders = [issuer.certificate.public_bytes(Encoding.DER) for issuer in issuers]
    path = write(tmp_path, BYTE_ORDER_MARK, *pems)
    assert read_trusted(path) == ders[1:]
    assert read_trusted(path, for_client=True) == ders
    with pytest.raises(ConfigError, match="without a byte order mark"):
        read_trusted(write(tmp_path, BYTE_ORDER_MARK, pems[0]))
    assert read_revoked(x509, write(tmp_path, BYTE_ORDER_MARK, pem_crl(issuers[0])))


@pytest.mark.parametrize("flaw", drafts.CRL_FLAWS)
def test_der_list_that_etcd_cannot_read(tmp_path, flaw):
    """etcd refuses everyone with such a list."""
    issuer = drafts.Draft(drafts.name(drafts.attribute(b"ca")), 1, {})
    assert read_revoked(x509, write(tmp_path, drafts.revocation_list(issuer, [5]))) == {
        5
    }
    with pytest.raises(ConfigError, match="a damaged one"):
        read_revoked(
            x509, write(tmp_path, drafts.revocation_list(issuer, [5], 1, flaw))
        )


def test_pem_list_of_version_1(tmp_path):
    """This is what ``openssl ca`` writes if it has no CRL number."""
    issuer = drafts.Draft(drafts.name(drafts.attribute(b"ca")), 1, {})
    text = drafts.pem(drafts.revocation_list(issuer, [5], 1, "version 1"))
    path = write(tmp_path, text.replace(b"CERTIFICATE", b"X509 CRL"))
    assert read_revoked(x509, path) == {5}


def test_expired_certificates_come_last():
    """grpcio finds a renewed CA even if the file starts with the expired one."""
    root = drafts.Draft(drafts.name(drafts.attribute(b"ca")), 1, {})
    renewed = root.sign(root)
    root.validity = drafts.moment(-3), drafts.moment(-1)
    expired = root.sign(root)
    assert trusted_pem([expired, renewed]) == drafts.pem(renewed) + drafts.pem(expired)
