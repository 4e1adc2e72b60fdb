"""Reads CA files and revocation lists.

As in etcd and OpenSSL, a PEM block counts only if its BEGIN and END lines contain
nothing else. Skipping a block of a CA file trusts less, so it is only a warning.
Skipping one of a revocation list would trust more, so it is an error.
In a reloaded CA file, a damaged block is an error too: the file may be half written,
and trusting less would lock callers out of a running server.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import get_logger, import_x509, native
from revstore_net.sources import Source, open_source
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
_BEGIN_LINE = b"-----BEGIN CERTIFICATE-----"
_OPENING = re.compile(rb"(?m)^(?:\xef\xbb\xbf)?[ \t]*" + _BEGIN_LINE)
_BASE64 = re.compile(rb"[A-Za-z0-9+/]+={0,2}")
_BLOCK_HINT = (
    "BEGIN and END must be on lines of their own, with only base64 in between, and the "
    "file must be UTF-8 without a byte order mark, with LF or CRLF line endings"
)


@dataclass(frozen=True, slots=True)
class Trusted:
    """The certificates of a CA file, as DER."""

    certificates: tuple[bytes, ...]
    expires_at: float


@dataclass(frozen=True, slots=True)
class Revoked:
    """The serial numbers in a file of revocation lists."""

    serials: frozenset[int]
    expires_at: None = None


def watch_trusted(
    owner: object, path: str, *, for_client: bool = False
) -> Source[Trusted] | None:
    """Load a CA file, if there is one; see ``open_source``. Raises: ConfigError."""

    def parse(contents: tuple[bytes, ...], is_reload: bool) -> Trusted:
        (data,) = contents
        trusted = parse_trusted(path, data, for_client=for_client, is_reload=is_reload)
        expires_at = min(parse_certificate(der).not_after for der in trusted)
        return Trusted(tuple(trusted), expires_at)

    what = "trusted CA file"
    return open_source(owner, what, {what: path}, parse) if path else None


def watch_revoked(owner: object, path: str) -> Source[Revoked]:
    """Load a file of revocation lists; see ``open_source``. Raises: ConfigError."""
    x509 = import_x509("a revocation list")

    def parse(contents: tuple[bytes, ...], _is_reload: bool) -> Revoked:
        return Revoked(parse_revoked(x509, path, contents[0]))

    what = "revocation list"
    return open_source(owner, what, {what: path}, parse)


def trusted_now(source: Source[Trusted] | None) -> tuple[bytes, ...]:
    """Return the certificates that were last loaded, or none without a CA file."""
    return source.value.certificates if source else ()


def parse_trusted(
    path: str, data: bytes, *, for_client: bool = False, is_reload: bool = False
) -> list[bytes]:
    """Return a CA file's certificates as DER. Raises: ConfigError.

    As in etcd, a server skips a block that follows a byte order mark.
    """
    if for_client:
        data = _BYTE_ORDER_MARK.sub(b"", data)
    blocks, stray_line = _pem_blocks(data, b"CERTIFICATE")
    if is_reload and (line := _incomplete_block(data, blocks)):
        raise ConfigError(
            f"trusted CA file {path!r} has an incomplete or damaged block on line "
            f"{line}; {_BLOCK_HINT}"
        )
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


def earliest_expiry(data: bytes) -> float | None:
    """Return the time at which the first certificate in a PEM file expires."""
    blocks, _ = _pem_blocks(_BYTE_ORDER_MARK.sub(b"", data), b"CERTIFICATE")
    expiries = []
    for block in blocks.values():
        with suppress(ValueError):  # OpenSSL decides whether it can be served.
            expiries.append(parse_certificate(block).not_after)
    return min(expiries, default=None)


def trusted_pem(certificates: Sequence[bytes]) -> bytes:
    """Return a CA file that every TLS library reads as exactly these certificates."""
    # grpcio tries only the first certificate of a CA, even if it has expired.
    ordered = sorted(
        certificates, key=lambda der: parse_certificate(der).not_after < native.time()
    )
    return "".join(map(ssl.DER_cert_to_PEM_cert, ordered)).encode()


def parse_revoked(x509: Any, path: str, data: bytes) -> frozenset[int]:
    """Return the serial numbers in one DER list, or in all lists of a PEM file.

    Raises:
        ConfigError: a list is unreadable, or there is none.
    """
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


def _incomplete_block(data: bytes, complete: Container[int]) -> int:
    """Return the line of a certificate that begins but is not ``complete``, or 0."""
    for opening in _OPENING.finditer(data):
        line = data.count(b"\n", 0, opening.start()) + 1
        if line not in complete:
            return line
    last_line = data.rpartition(b"\n")[2]
    if last_line and _BEGIN_LINE.startswith(last_line):
        return data.count(b"\n") + 1
    return 0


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
