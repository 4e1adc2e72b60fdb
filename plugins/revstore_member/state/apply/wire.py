"""Gives a request's bytes one meaning, whichever protobuf parser a member has.

protobuf has a native parser and a pure-Python one, and etcd has a third. They agree on
the *canonical* encoding, which is what a serializer writes for the known fields. They
disagree on padded tags, oversized varints and unknown fields. Therefore:

1. A member proposes only canonical requests (``encode``).
2. Any other encoding in the log is from etcd, or is a *verbatim* request: one that an
   old log holds as its client sent it. This module reads such an encoding if it is a
   transaction, or if no native parser accepts it. It gives what etcd's parser gives, and
   also accepts the oversized varints that a verbatim request can have.
3. A verbatim transaction that the native parser rejects is read one level at a time, as
   when it was acknowledged. Then the last occurrence of a nested transaction replaces the
   earlier ones, instead of being merged with them. etcd never logs a second occurrence.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, NamedTuple, TypeVar

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message

from revstore import errors
from revstore.proto.varint import read_varint
from revstore_member.state.apply.faults import is_out_of_memory

M = TypeVar("M", bound=Message)

TXN_DEPTH_MAX = 128
"""Maximum depth of nested transactions. etcd counts each level as an operation, so this
is what the default ``--max-txn-ops`` allows."""
_MESSAGE_DEPTH_MAX = 2 * TXN_DEPTH_MAX
"""Each nested transaction is inside a RequestOp."""

_IS_NATIVE = api_implementation.Type() != "python"

_VARINT, _FIXED64, _DELIMITED, _GROUP_START, _GROUP_END, _FIXED32 = range(6)
_FIXED_BYTES = {_FIXED32: 4, _FIXED64: 8}
_VARINT_BYTES_MAX = 10
_FIELD_NUMBER_MAX = (1 << 29) - 1


class _Dialect(NamedTuple):
    prefix_bytes_max: int
    """The longest tag or length."""
    depth_max: float
    """The deepest nesting of messages and groups."""
    merges_txns: bool


_NATIVE = _Dialect(prefix_bytes_max=5, depth_max=100, merges_txns=True)
_LENIENT = _Dialect(_VARINT_BYTES_MAX, depth_max=inf, merges_txns=False)


def encode(message: Message) -> bytes:
    """Drop a message's unknown fields, and return its canonical encoding."""
    message.DiscardUnknownFields()
    return message.SerializeToString()


def parse(kind: type[M], library: Callable[[bytes], M], data: bytes) -> M:
    """Parse a logged request, with ``library`` if that is known to read it right.

    Raises:
        DecodeError: the bytes are not a ``kind``.
        ApiError: TOO_MANY_OPS if transactions are nested too deeply.
    """
    try:
        message = library(data)
        message.DiscardUnknownFields()
        # The native parser's limits differ between its versions, and rule 3 uses them.
        is_trusted = _IS_NATIVE and kind.DESCRIPTOR.name != "TxnRequest"
        if is_trusted or message.SerializeToString() == data:
            return message
    except (DecodeError, ValueError) as exc:
        if is_out_of_memory(exc):
            raise
    return read(kind, data)


def read(kind: type[M], data: bytes) -> M:
    """Like ``parse``, without a library."""
    message = kind()
    try:
        _merge(message, _Reader(memoryview(data), _NATIVE, depth=0))
    except DecodeError:
        message = kind()
        _merge(message, _Reader(memoryview(data), _LENIENT, depth=0))
    return message


def client_parser(
    kind: type[M], library: Callable[[bytes], M] | None = None
) -> Callable[[bytes], M]:
    """Return the parser for a client's bytes.

    The native parser reads what it accepts as etcd does. It is preferred here, because
    a client could keep the loop busy with an unusual encoding.
    """
    library = library or kind.FromString
    if not _IS_NATIVE:
        return partial(parse, kind, library)
    return library


def _merge(message: Any, reader: _Reader) -> None:
    """Add the known fields to a message. No request has a packed field."""
    if reader.depth > _MESSAGE_DEPTH_MAX and message.DESCRIPTOR.name == "TxnRequest":
        raise errors.TOO_MANY_OPS.fresh()
    fields = message.DESCRIPTOR.fields_by_number
    last_txn = None
    while not reader.is_at_end():
        number, wire_type = reader.tag()
        if not 0 < number <= _FIELD_NUMBER_MAX:
            raise DecodeError(f"invalid field number {number}")
        field = fields.get(number)
        # A known number with another wire type counts as an unknown field.
        if field is None or wire_type != _wire_type(field):
            reader.skip(number, wire_type)
        elif field.name == "request_txn" and not reader.dialect.merges_txns:
            message.request_txn.SetInParent()
            last_txn = reader.nested()
        elif field.message_type is not None:
            holder = getattr(message, field.name)
            inner = holder.add() if field.is_repeated else holder
            inner.SetInParent()
            _merge(inner, reader.nested())
        elif field.is_repeated:
            getattr(message, field.name).append(_read_scalar(field, reader))
        else:
            setattr(message, field.name, _read_scalar(field, reader))
    if last_txn is not None and message.HasField("request_txn"):
        _merge(message.request_txn, last_txn)


def _wire_type(field: FieldDescriptor) -> int:
    has_length = field.type in (field.TYPE_MESSAGE, field.TYPE_BYTES, field.TYPE_STRING)
    return _DELIMITED if has_length else _VARINT


def _read_scalar(field: FieldDescriptor, reader: _Reader) -> bytes | str | int:
    if field.type == field.TYPE_BYTES:
        return bytes(reader.delimited())
    if field.type == field.TYPE_STRING:
        try:
            return str(reader.delimited(), "utf-8")
        except UnicodeDecodeError:
            raise DecodeError(f"{field.full_name} is not UTF-8") from None
    number = reader.varint()
    if field.type == field.TYPE_BOOL:
        return bool(number)
    if field.type == field.TYPE_UINT64:
        return number
    bits = 64 if field.type == field.TYPE_INT64 else 32
    sign = 1 << (bits - 1)
    return (number & (sign - 1)) - (number & sign)


class _Reader:
    """Reads the wire format. Every method raises DecodeError for malformed bytes."""

    def __init__(self, data: memoryview, dialect: _Dialect, depth: int) -> None:
        self.dialect = dialect
        self.depth = depth
        self._data = data
        self._position = 0

    def is_at_end(self) -> bool:
        return self._position == len(self._data)

    def varint(self, bytes_max: int = _VARINT_BYTES_MAX) -> int:
        """Return the low 64 bits of the next varint."""
        start = self._position
        try:
            number, size = read_varint(self._data[start : start + bytes_max], 0)
        except IndexError:
            raise DecodeError("a varint is truncated or too long") from None
        self._position += size
        return number % (1 << 64)

    def tag(self) -> tuple[int, int]:
        """Return the next field's number and wire type."""
        return divmod(self.varint(self.dialect.prefix_bytes_max), 8)

    def delimited(self) -> memoryview:
        return self._take(self.varint(self.dialect.prefix_bytes_max))

    def nested(self) -> _Reader:
        """Return a reader for the next field's message."""
        self._check_depth(1)
        return _Reader(self.delimited(), self.dialect, self.depth + 1)

    def skip(self, number: int, wire_type: int) -> None:
        """Skip a field's value. etcd lets groups nest too deeply for recursion."""
        open_groups: list[int] = []
        while True:
            if wire_type == _VARINT:
                self.varint()
            elif wire_type == _DELIMITED:
                self.delimited()
            elif wire_type in _FIXED_BYTES:
                self._take(_FIXED_BYTES[wire_type])
            elif wire_type == _GROUP_START:
                open_groups.append(number)
                self._check_depth(len(open_groups))
            elif wire_type == _GROUP_END and open_groups[-1:] == [number]:
                open_groups.pop()
            else:
                raise DecodeError(f"unexpected wire type {wire_type}")
            if not open_groups:
                return
            number, wire_type = self.tag()

    def _check_depth(self, more_levels: int) -> None:
        if self.depth + more_levels > self.dialect.depth_max:
            raise DecodeError("nested too deeply")

    def _take(self, size: int) -> memoryview:
        start = self._position
        if size > len(self._data) - start:
            raise DecodeError("a field is truncated")
        self._position += size
        return self._data[start : self._position]
