"""Reads CA files and revocation lists.

As in etcd and OpenSSL, a PEM block counts only if its BEGIN and END lines contain
nothing else. Skipping a block of a CA file trusts less, so it is only a warning.
Skipping one of a revocation list would trust more, so it is an error.
"""

from __future__ import annotations

import base64
import re
import ssl
from pathlib import Path
from typing import Any

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import get_logger, native, read_file
from revstore_net.x509.certificate import parse_certificate
from revstore_net.x509.revocation import check_revocation_list

_log = get_logger(__name__)

_BLOCK = (
    rb"(?m)^-----BEGIN %b-----[ \t]*\r?\n"
    rb"([A-Za-z0-9+/= \t\r\n]*\n)"
    rb"-----END %b-----[ \t]*(?:\r?\n|\Z)"
)
_NOT_A_LIST = rb"(?:CERTIFICATE|[A-Z ]*PRIVATE KEY|EC PARAMETERS)"
_BYTE_ORDER_MARK = re.compile(rb"(?m)^\xef\xbb\xbf")
_BOUNDARY = re.compile(rb"(?i)-- ?(?:BEGIN|END) ")
_BASE64 = re.compile(rb"[A-Za-z0-9+/]+={0,2}")
_BLOCK_HINT = (
    "BEGIN and END must be on lines of their own, with only base64 in between, and the "
    "file must be UTF-8 without a byte order mark, with LF or CRLF line endings"
)


def read_pem(what: str, path: str) -> bytes:
    """Read a file; ``what`` describes it in the error message."""
    try:
        return read_file(path)
    except OSError as error:
        reason = error.strerror or str(error)
        raise ConfigError(f"cannot read the {what} {path!r}: {reason}") from error


def read_trusted(path: str, *, for_client: bool = False) -> list[bytes]:
    """Return a CA file's certificates as DER, or none for "". Raises: ConfigError.

    As in etcd, a server skips a block that follows a byte order mark.
    """
    if not path:
        return []
    data = read_pem("trusted CA file", path)
    if for_client:
        data = _BYTE_ORDER_MARK.sub(b"", data)
    blocks, stray_line = _pem_blocks(data, b"CERTIFICATE")
    problems, trusted, scratch = [], [], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if stray_line:
        problems.append(
            f"line {stray_line} is not in a CERTIFICATE block; {_BLOCK_HINT}"
        )
    for line, block in blocks.items():
        try:
            scratch.load_verify_locations(cadata=block)
        except ssl.SSLError as error:
            raise ConfigError(
                f"trusted CA file {path!r} has a damaged certificate on line {line}; "
                "replace or remove it"
            ) from error
        try:
            trusted.append(parse_certificate(block).encoded)
        except ValueError as error:
            problems.append(f"reissue the certificate on line {line}: {error}")
    if not trusted:
        raise ConfigError(
            f"trusted CA file {path!r} contains no certificate that can be used: "
            + ("; ".join(problems) or "it must be in PEM format, saved as UTF-8")
        )
    for problem in problems:
        _log.warn("ignoring a part of the trusted CA file", file=path, reason=problem)
    return trusted


def trusted_pem(certificates: list[bytes]) -> bytes:
    """Return a CA file that every TLS library reads as exactly these certificates."""
    # grpcio tries only the first certificate of a CA, even if it has expired.
    ordered = sorted(
        certificates, key=lambda der: parse_certificate(der).not_after < native.time()
    )
    return "".join(map(ssl.DER_cert_to_PEM_cert, ordered)).encode()


def read_revoked(x509: Any, path: str) -> frozenset[int]:
    """Return the serial numbers in one DER list, or in all lists of a PEM file.

    Raises:
        ConfigError: a list is unreadable, or there is none.
    """
    try:
        data = Path(path).read_bytes()
    except OSError as exc:
        reason = exc.strerror or str(exc)
        raise ConfigError(
            f"cannot read the revocation list {path!r}: {reason}"
        ) from exc
    # Some tools keep a CA's certificate and key in the same file as its list.
    text = _BYTE_ORDER_MARK.sub(b"", data)
    blocks, stray_line = _pem_blocks(text, b"X509 CRL", _NOT_A_LIST)
    if stray_line:
        raise ConfigError(
            f"revocation list {path!r}: line {stray_line} is not in an X509 CRL block; "
            + _BLOCK_HINT
        )
    try:
        lists = list(map(x509.load_der_x509_crl, blocks.values() or [data]))
        if not blocks:
            check_revocation_list(data)
        # Like etcd, ignore the sign and the issuer.
        return frozenset(abs(entry.serial_number) for crl in lists for entry in crl)
    except (ValueError, x509.InvalidVersion) as exc:
        raise ConfigError(
            f"{path!r} contains no revocation list, or a damaged one; it must be in "
            f"DER format, or in PEM format and saved as UTF-8 ({exc})"
        ) from exc


def _pem_blocks(
    data: bytes, label: bytes, ignored: bytes = b""
) -> tuple[dict[int, bytes], int]:
    """Return the blocks by line, and the first BEGIN or END line outside them or 0."""
    blocks = {}

    def blank(match: re.Match[bytes]) -> bytes:
        return b"\n" * match[0].count(b"\n")

    def take(match: re.Match[bytes]) -> bytes:
        text = b"".join(match[1].split())
        if len(text) % 4 or not _BASE64.fullmatch(text):
            return match[0]
        blocks[data.count(b"\n", 0, match.start()) + 1] = base64.b64decode(text)
        return blank(match)

    rest = re.sub(_BLOCK % (label, label), take, data)
    if ignored:
        rest = re.sub(_BLOCK % (ignored, ignored), blank, rest)
    rest = rest.replace(b"\0", b"")  # Reveals a block in UTF-16.
    stray = _BOUNDARY.search(rest)
    return blocks, rest.count(b"\n", 0, stray.start()) + 1 if stray else 0
