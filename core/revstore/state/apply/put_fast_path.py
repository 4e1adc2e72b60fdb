"""Fast path that parses, encodes and applies simple puts without protobuf objects.

Invariants:

1. The encoding is the same as for an ordinary request, so the log and other members
   need no special handling.
2. A plain put has a key of at most 127 bytes, a value, and no other field.
3. The readers accept only what protobuf accepts, because other members, and a split
   group, parse the same bytes with protobuf.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.requests import Tag
from revstore.state.apply import entries
from revstore.state.mvcc.records import read_varint
from revstore.state.mvcc.write import Put

Frame = tuple[bytes, bytes]


def put_response(revision: int) -> bytes:
    """Encode the response to a plain put as an element of ``TxnResponse.responses``."""
    number = varint(revision)
    size = len(number)
    # ResponseOp > PutResponse > header > revision.
    return b"\x1a%c\x12%c\x0a%c\x18%b" % (size + 5, size + 3, size + 1, number)


def read_put(data: bytes, start: int = 0) -> Put | None:
    """Parse a PutRequest that has only a key and a value; otherwise return None.

    This covers nearly all puts, and is three times as fast as parsing a message and
    reading its fields.
    """
    key_at = start + 2
    if len(data) <= key_at or data[start] != 0x0A or not 0 < data[start + 1] < 128:
        return None
    key_end = key_at + data[start + 1]
    value_at = _unwrap(data, key_end)
    return (data[key_at:key_end], data[value_at:], 0) if value_at else None


def read_txn_put(data: bytes) -> Put | None:
    """Parse a TxnRequest that holds a single plain put; otherwise return None."""
    # Unwrap the ``success`` field, then the RequestOp.
    op_at = _unwrap(data, 0)
    put_at = op_at and _unwrap(data, op_at)
    return read_put(data, put_at) if put_at else None


def _unwrap(data: bytes, start: int) -> int:
    """Return where field 2's content begins if the field fills the rest; otherwise 0."""
    prefix = _field_prefix(len(data) - start)
    return start + len(prefix) if prefix and data.startswith(prefix, start) else 0


@lru_cache(maxsize=4096)
def _field_prefix(field_size: int) -> bytes | None:
    """Return the canonical tag and length of a field 2 of this total size, if any."""
    for prefix_size in range(2, 6):
        prefix = b"\x12" + varint(field_size - prefix_size)
        if len(prefix) == prefix_size:
            return prefix
    return None


READERS: dict[int, Callable[[bytes], Put | None]] = {
    Tag.PUT: read_put,
    Tag.TXN: read_txn_put,
}
_ENTRY_READERS = {entries.FIELD_TAGS[tag]: read for tag, read in READERS.items()}


def read_entry_put(data: bytes) -> Put | None:
    """Parse a log entry that holds a plain put; otherwise return None.

    The entry's header is ignored.
    """
    reader = _ENTRY_READERS.get(data[:1])
    if reader is None:
        return None
    try:
        size, start = read_varint(data, 1)
        end = start + size
        header = end + len(entries.HEADER_TAG)
        size, ids_start = read_varint(data, header)
    except IndexError:
        return None
    if data[end:header] != entries.HEADER_TAG or ids_start + size != len(data):
        return None
    return reader(data[start:end])


_KEY_FIELD = b"\x0a"
_VALUE_FIELD = b"\x12"
_PUT_FIELD = b"\x12"
_SUCCESS_FIELD = b"\x12"


class PlainPuts:
    """A TxnRequest without compares whose success branch only puts keys."""

    __slots__ = ("items", "payload")

    def __init__(self, items: list[Put]) -> None:
        self.items = items
        """A (key, value, lease) tuple per put; the lease is always 0."""
        self.payload = encode_puts(items)
        """The serialized request."""

    def message(self) -> rpc_pb2.TxnRequest:
        """Parse the request."""
        return rpc_pb2.TxnRequest.FromString(self.payload)


def check_puts(items: Sequence[Put], max_ops: int) -> None:
    """Validate plain puts, like ``validate.check_txn_request``.

    Raises:
        ApiError: TOO_MANY_OPS, EMPTY_KEY or DUPLICATE_KEY.
    """
    if len(items) > max_ops:
        raise errors.TOO_MANY_OPS.fresh()
    keys = {item[0] for item in items}
    if b"" in keys:
        raise errors.EMPTY_KEY.fresh()
    if len(keys) != len(items):
        raise errors.DUPLICATE_KEY.fresh()


def encode_puts(items: Sequence[Put]) -> bytes:
    """Serialize the TxnRequest.

    The framing around a key and value depends only on their sizes, which tend to repeat
    within a transaction, so it is cached.
    """
    frames: dict[tuple[int, int], Frame] = {}
    parts: list[bytes] = []
    for key, value, _ in items:
        sizes = (len(key), len(value))
        frame = frames.get(sizes)
        if frame is None:
            frame = frames[sizes] = _frame(*sizes)
        parts += (frame[0], key, frame[1], value)
    return b"".join(parts)


def _frame(key_size: int, value_size: int) -> Frame:
    """Return the bytes that precede the key and the bytes that precede the value."""
    head = _KEY_FIELD + varint(key_size)
    middle = _VALUE_FIELD + varint(value_size) if value_size else b""
    put_size = len(head) + key_size + len(middle) + value_size
    put = _PUT_FIELD + varint(put_size)
    op = _SUCCESS_FIELD + varint(len(put) + put_size)
    return op + put + head, middle
