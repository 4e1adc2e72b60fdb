"""Encodes response header blocks.

Invariants:

1. Every successful response contains ``content-type`` and ``grpc-status: 0``. Each of
   them is inserted into the client's dynamic table once per connection, and is encoded
   as a single byte from then on. Nothing else is inserted, so that their indexes never
   change.
2. If the client's table is smaller than the default, it is not used at all.
3. Blocks must be sent in the order in which they are encoded.
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct

from revstore_http2.codes import Status
from revstore_http2.heads import ACCEPT_ENCODING, Refusal
from revstore_http2.hpack import encode_plain
from revstore_http2.metadata import encode_binary, percent_encode

_Fields = list[tuple[bytes, bytes]]

CONTENT_TYPE = (b"content-type", b"application/grpc")
STATUS_OK = (b"grpc-status", b"0")
TABLE_BYTES_USUAL = 4096
TEXT_CHARACTERS_MAX = 2048
"""Maximum length of a status message; some clients accept only 8 KB of trailers."""

_OK_LINE = b"\x88"
"""``:status: 200``."""
_NO_TABLE = b"\x20"
"""Sets the size of the dynamic table to 0 (RFC 7541, section 6.3)."""


def _inserting(field: tuple[bytes, bytes]) -> bytes:
    # Like a literal without indexing, except for the pattern of the first byte.
    name, value = field
    return b"\x40%c%s%c%s" % (len(name), name, len(value), value)


class ResponseBlocks:
    """Encodes header blocks for a single connection."""

    __slots__ = (
        "_inserted",
        "_plain",
        "_prefix",
        "head_block",
        "head_frame",
        "ok_block",
        "ok_frame",
        "pack_end",
        "pack_reply",
        "quick",
    )

    def __init__(self) -> None:
        self._inserted = 0
        """How many of the two fields are in the client's table."""
        self._plain = False
        self._prefix = b""
        """Bytes that the next block must start with."""
        self._precompute(_OK_LINE + b"\xbf", b"\xbe")
        self.quick = False
        """True if ``pack_reply`` and ``pack_end`` can be used."""

    def _precompute(self, head_block: bytes, ok_block: bytes) -> None:
        """Set the blocks of a successful response."""
        self.head_block = head_block
        self.head_frame = len(head_block).to_bytes(3, "big") + b"\x01\x04"
        self.ok_block = ok_block
        self.ok_frame = len(ok_block).to_bytes(3, "big") + b"\x01\x05"
        # HEADERS, followed by the beginning of DATA up to the message.
        self.pack_reply = Struct(f">5sI{len(head_block)}sIBIBI").pack
        self.pack_end = Struct(f">5sI{len(ok_block)}s").pack
        self.quick = True

    def set_table_size(self, size: int) -> None:
        """Apply the table size in the client's settings."""
        if size >= TABLE_BYTES_USUAL or self._plain:
            return
        self._plain = True
        self._prefix = _NO_TABLE
        self._precompute(encode_plain([(b":status", b"200"), CONTENT_TYPE]), plain_ok())
        self.quick = False

    def plain(self, fields: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Encode arbitrary fields without using the table."""
        block = encode_plain(fields)
        if self._prefix:
            block, self._prefix = self._prefix + block, b""
            self.quick = True
        return block

    def head(self, fields: _Fields) -> bytes:
        """Encode the headers that come before the first message."""
        if self._plain:
            return self.plain([(b":status", b"200"), CONTENT_TYPE, *fields])
        rest = encode_plain(fields)
        if self._inserted == 0:
            self._inserted = 1
            return _OK_LINE + _inserting(CONTENT_TYPE) + rest
        if self._inserted == 1:
            return _OK_LINE + b"\xbe" + rest
        return self.head_block + rest

    def ok(self) -> bytes:
        """Encode the trailers of a successful response."""
        if self._plain:
            return self.plain([STATUS_OK])
        if self._inserted == 1:
            self._inserted = 2
            self.quick = True
            return _inserting(STATUS_OK)
        # A trailers-only response must include content-type.
        return self.ok_block if self._inserted else plain_ok()


def plain_ok() -> bytes:
    """Encode OK-status trailers without using the table."""
    return encode_plain([STATUS_OK])


def status_fields(code: int, text: str, details: bytes) -> _Fields:
    """Return the trailers for a status."""
    fields = [(b"grpc-status", b"%d" % code)]
    if text:
        fields.append((b"grpc-message", percent_encode(text[:TEXT_CHARACTERS_MAX])))
    if details:
        fields.append((b"grpc-status-details-bin", encode_binary(details)))
    return fields


def only_fields(http_status: int) -> _Fields:
    """Return the first fields of a response without messages."""
    return [(b":status", b"%d" % http_status), CONTENT_TYPE]


def refusal_fields(refusal: Refusal) -> _Fields:
    """Return the response to a request that is rejected because of its headers."""
    fields = only_fields(refusal.http_status)
    fields += status_fields(refusal.code, refusal.text, b"")
    if refusal.accept_encoding:
        fields.append((b"grpc-accept-encoding", ACCEPT_ENCODING))
    return fields


HEAD_TOO_LARGE = Refusal(431, Status.RESOURCE_EXHAUSTED, "the header list is too large")
