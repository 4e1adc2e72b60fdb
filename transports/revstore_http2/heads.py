"""Request header validation (RFC 9113, sections 8.2 and 8.3; "gRPC over HTTP2").

Headers are checked layer by layer: HTTP/2 (stream reset), HTTP (415, 405, 400), then
gRPC (status code). Errors are returned rather than raised so that they can be cached
too. The timeout is excluded, because ``hpack.Decoder`` returns it separately.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from revstore_http2.codes import Status
from revstore_http2.events import HttpRequest, RequestHead, Route
from revstore_http2.hpack import Fields
from revstore_http2.metadata import decode_pairs

_NAME = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+\Z")
_INVALID_VALUE = re.compile(rb"[\x00\r\n]|\A[ \t]|[ \t]\Z")
_PSEUDO = frozenset({b":method", b":scheme", b":path", b":authority"})
_CONNECTION_SPECIFIC = frozenset(
    {
        b"connection",
        b"keep-alive",
        b"proxy-connection",
        b"transfer-encoding",
        b"upgrade",
    }
)
"""Fields that are not allowed in HTTP/2 (section 8.2.2)."""
_CONTENT_TYPE = re.compile(r"application/grpc([+;]|\Z)", re.IGNORECASE)

ACCEPT_ENCODING = (b"grpc-accept-encoding", b"identity,gzip")


class Rejection(msgspec.Struct, frozen=True):
    """A trailers-only response to a request with unacceptable headers."""

    http_status: int
    code: int
    message: str
    fields: tuple[tuple[bytes, bytes], ...] = ()


class ParsedHead(msgspec.Struct, frozen=True):
    """Validated request headers. Exactly one of the first four fields is set."""

    error: str = ""
    """The reason the request is malformed."""
    rejection: Rejection | None = None
    plain: HttpRequest | None = None
    """A template without a stream id or body."""
    head: Any = None
    """A ``RequestHead``, left untyped so that the fast path needs no None check."""
    content_length: int | None = None
    fast: bool = False
    """True if the call can be handled without a ``Stream``."""


def parse_head(
    fields: Fields, route: Callable[[str], Route], plain_http: bool
) -> ParsedHead:
    pseudo: dict[bytes, bytes] = {}
    regular: dict[str, str] = {}
    for name, value in fields:
        if error := _field_error(name, value, pseudo, bool(regular)):
            return ParsedHead(error)
        if name.startswith(b":"):
            pseudo[name] = value
            continue
        text = value.decode("latin-1")
        first = regular.setdefault(name.decode(), text)
        if name == b"content-length" and not (
            value.isdigit() and len(value) <= 18 and text == first
        ):
            return ParsedHead("invalid or conflicting content-length")
    if error := _pseudo_header_error(pseudo):
        return ParsedHead(error)
    length = int(regular["content-length"]) if "content-length" in regular else None
    method, path, authority = (
        pseudo.get(name, b"").decode("latin-1")
        for name in (b":method", b":path", b":authority")
    )
    authority = authority or regular.get("host", "")
    content_type = regular.get("content-type", "")
    if plain_http and not content_type.startswith("application/grpc"):
        plain = HttpRequest(0, method, path, authority, regular, b"")
        return ParsedHead(plain=plain, content_length=length)
    encoding = regular.get("grpc-encoding", "")
    if rejection := _check_grpc(method, content_type, encoding):
        return ParsedHead(rejection=rejection)
    try:
        pairs = decode_pairs(fields)
    except ValueError as exc:
        text = f"malformed binary metadata: {exc}"
        return ParsedHead(rejection=Rejection(400, Status.INTERNAL, text))
    resolved = route(path)
    if resolved.rejection is not None:
        return ParsedHead(rejection=Rejection(200, *resolved.rejection))
    metadata = {key: regular[key] for key, value in pairs if isinstance(value, str)}
    head = RequestHead(path, resolved, metadata, pairs, authority, encoding == "gzip")
    return ParsedHead(head=head, content_length=length, fast=resolved.single)


def _check_grpc(method: str, content_type: str, encoding: str) -> Rejection | None:
    if not _CONTENT_TYPE.match(content_type):
        text = f'invalid gRPC request content-type "{content_type}"'
        return Rejection(415, Status.INTERNAL, text)
    if method != "POST":
        text = f'Received a HEADERS frame with :method "{method}" which should be POST'
        return Rejection(405, Status.INTERNAL, text)
    if encoding not in ("", "identity", "gzip"):
        text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding}"'
        return Rejection(200, Status.UNIMPLEMENTED, text, (ACCEPT_ENCODING,))
    return None


def _field_error(
    name: bytes, value: bytes, pseudo: dict[bytes, bytes], regular_seen: bool
) -> str:
    """Return the reason a field is invalid, or an empty string."""
    if name[:1] == b":":
        if name not in _PSEUDO:
            return f"unknown pseudo-header {name!r}"
        if name in pseudo:
            return f"duplicate pseudo-header {name!r}"
        if regular_seen:
            return f"pseudo-header {name!r} follows regular fields"
    elif not _NAME.match(name):
        return f"{name[:64]!r} is not a valid field name"
    elif name in _CONNECTION_SPECIFIC:
        return f"the field {name!r} is not allowed in HTTP/2"
    elif name == b"te" and value != b"trailers":
        return "te must be 'trailers'"
    if _INVALID_VALUE.search(value):
        return f"the value of {name!r} contains invalid characters"
    return ""


def _pseudo_header_error(pseudo: dict[bytes, bytes]) -> str:
    if pseudo.get(b":method") == b"CONNECT":
        return "CONNECT is not supported"
    for name in (b":method", b":scheme", b":path"):
        if not pseudo.get(name):
            return f"pseudo-header {name!r} is missing"
    path = pseudo[b":path"]
    if path[0] != 0x2F and path != b"*":
        return "the path does not begin with a slash"
    return ""
