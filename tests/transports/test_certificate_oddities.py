"""Certificates that break RFC 5280 as real CAs do are read as Go reads them."""

import pytest

from revstore_net.x509.certificate import parse_certificate
from tests.support.tls import drafts as d
from tests.support.tls.drafts import Draft, attribute, name, oid, seq, tlv

ANN, FALSE = attribute(b"ann"), b"\x01\x01\x00"


def parse(subject=name(ANN), serial=1, extension=b""):  # noqa: B008
    draft = Draft(subject, serial, {"only": extension} if extension else {})
    return parse_certificate(draft.sign(draft))


@pytest.mark.parametrize(
    ("fields", "common_name"),
    [
        ({"serial": 0}, "ann"),
        ({"subject": name(attribute(b"*.a.test", d.PRINTABLE))}, "*.a.test"),
        ({"subject": name(attribute(b"AT&T", d.PRINTABLE))}, "AT&T"),
        ({"subject": name(attribute(b"M\xfcller", d.T61))}, "M\xfcller"),
        ({"subject": name(ANN + attribute(b"x", kind="2.5.4.10"))}, "ann"),
        ({"extension": seq(oid("1.2.3.4"), FALSE, tlv(4, d.NULL))}, "ann"),
        ({"extension": d.extension("2.5.29.19", seq(FALSE))}, "ann"),
        ({"extension": d.extension("2.5.29.19", seq(d.integer(0)))}, "ann"),
    ],
)
def test_oddities_that_go_accepts(fields, common_name):
    """A stricter parser would lock out their owners (docs/design/certificates.md)."""
    assert parse(**fields).common_name == common_name


@pytest.mark.parametrize(
    "fields",
    [
        {"serial": -1},
        {"subject": name(attribute(b"ann", d.VISIBLE))},
        {"subject": name(attribute("ann".encode("utf-32-be"), d.UNIVERSAL))},
        {"extension": d.extension("1.2.3.4", d.NULL) * 2},
    ],
)
def test_oddities_that_go_refuses(fields):
    """A more lenient parser would admit clients that etcd does not."""
    with pytest.raises(ValueError, match=r"negative|string type|twice"):
        parse(**fields)
