"""Requests that only put keys, read, encoded and applied without message objects.

Invariants:

1. The encoding is that of an ordinary request, so the log and other members need no
   special case.
2. Code that needs the message, such as a permission check, calls ``message``.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from revstore import errors
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.requests import Tag
from revstore.state.apply import entries
from revstore.state.mvcc.records import read_varint
from revstore.state.mvcc.write import Put
from revstore.types import ApplyResult

Frame = tuple[bytes, bytes]


class PlainPut(msgspec.Struct, frozen=True, gc=False):
    """A PutRequest with only key and value, or a TxnRequest with only such a put."""

    key: bytes
    value: bytes
    in_txn: bool = False

    def message(self) -> rpc_pb2.PutRequest | rpc_pb2.TxnRequest:
        """Return the request as a message."""
        put = rpc_pb2.PutRequest(key=self.key, value=self.value)
        if not self.in_txn:
            return put
        return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put)])

    def result(self, revision: int) -> ApplyResult:
        """Return the result of the request, applied at a revision."""
        if not self.in_txn:
            return ApplyResult(revision)
        return ApplyResult(revision, b"\x10\x01" + put_response(revision))


def put_response(revision: int) -> bytes:
    """Encode the response to a plain put as an element of ``TxnResponse.responses``."""
    number = varint(revision)
    size = len(number)
    # ResponseOp > PutResponse > header > revision.
    return b"\x1a%c\x12%c\x0a%c\x18%b" % (size + 5, size + 3, size + 1, number)


def read_put(data: bytes, start: int = 0, *, in_txn: bool = False) -> PlainPut | None:
    """Read a serialized PutRequest; None unless it has a key, a value, and no more.

    Nearly all puts are like that. Parsing a message and reading its fields takes three
    times as long.
    """
    try:
        middle = start + 2 + data[start + 1]
        if data[start] != 0x0A or not start + 2 < middle < start + 130:
            return None
        length, begin = read_varint(data, middle + 1)
        if data[middle] != 0x12 or begin + length != len(data):
            return None
    except IndexError:
        return None
    return PlainPut(data[start + 2 : middle], data[begin:], in_txn)


def read_txn_put(data: bytes) -> PlainPut | None:
    """Read a serialized TxnRequest; None unless it has a plain put, and no more."""
    start = 0
    try:
        # The put is in a RequestOp, which is in the field ``success``.
        for _ in range(2):
            if data[start] != 0x12:
                return None
            length, start = read_varint(data, start + 1)
            if start + length != len(data):
                return None
    except IndexError:
        return None
    return read_put(data, start, in_txn=True)


_READERS = {
    entries.FIELD_TAGS[Tag.PUT]: read_put,
    entries.FIELD_TAGS[Tag.TXN]: read_txn_put,
}


def read_entry_put(data: bytes) -> PlainPut | None:
    """Read the data of a log entry; None unless its request is a plain put.

    The header of the entry is skipped.
    """
    reader = _READERS.get(data[:1])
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
        """Key, value and 0 of each put."""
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

    The bytes around key and value depend only on their sizes, and most puts of a
    transaction have the same sizes. So these bytes are cached.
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
    """Return the bytes before the key, and those between key and value."""
    head = _KEY_FIELD + varint(key_size)
    middle = _VALUE_FIELD + varint(value_size) if value_size else b""
    put_size = len(head) + key_size + len(middle) + value_size
    put = _PUT_FIELD + varint(put_size)
    op = _SUCCESS_FIELD + varint(len(put) + put_size)
    return op + put + head, middle
