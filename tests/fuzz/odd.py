"""A fast generator of valid, unusual, deep, wide and malformed requests.

Unlike the strategies in ``wire`` it cannot shrink, but it produces a hundred times as
many requests.
"""

from __future__ import annotations

from random import Random
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from revstore.state.apply.requests import TXN_DEPTH_MAX
from tests.fuzz.wire import (
    GROUP,
    KEYS,
    NUMBERS,
    TEXTS,
    length_field,
    nested_txn,
    number_field,
    varint,
)

DEPTH = 4
WIDE = 140
"""Operations in the widest transaction, which exceeds the limit."""
LONG_KEYS = (
    b"\0" * 1_300_000,
    b"\xff" * 2_097_152,
    b"\0" * 2_097_152,
    b"z" * 2_200_000,
)

GOOD_KEYS = (b"a", b"b", b"c", b"ab", b"abc", b"\0", b"a\0b", b"z")
GOOD_TEXTS = (b"root", b"u", b"r", b"secret", b"http://127.0.0.1:1")
GOOD_NUMBERS = (0, 0, 1, 1, 2, 3, 5, 7, 50, 777)


class OddRequests:
    """Generates serialized requests from one random source."""

    def __init__(self, random: Random) -> None:
        self.random = random

    def request(self, kind: Any) -> bytes:
        """Return bytes to send as a ``kind`` message."""
        random = self.random
        draw = random.random()
        if kind.name == "TxnRequest" and draw < 0.2:
            return self._large_txn()
        if kind.name == "PutRequest" and draw < 0.002:
            return length_field(1, random.choice(LONG_KEYS))
        raw = self.message(kind, DEPTH, good=draw < 0.75)
        if draw > 0.97 and raw:
            at = random.randrange(len(raw))
            return raw[:at] + random.randbytes(random.randint(0, 3)) + raw[at + 1 :]
        return raw

    def _large_txn(self) -> bytes:
        """A deep or a wide transaction."""
        random = self.random
        if random.random() < 0.5:
            depth = random.choice(
                (2, 5, 30, *range(46, 53), 96, 100, TXN_DEPTH_MAX + 1)
            )
            branch = random.choice((2, 3))
            inner = random.choice((b"", self._put(branch), self._group()))
            return nested_txn(depth, inner, branch)
        count = random.choice((20, 128, WIDE))
        return b"".join(
            length_field(2, length_field(2, length_field(1, b"wide/%d" % number)))
            for number in range(count)
        )

    def _put(self, branch: int) -> bytes:
        key = length_field(1, self.random.choice(GOOD_KEYS))
        return length_field(branch, length_field(2, key))

    def _group(self) -> bytes:
        """Nested unknown groups, as an old client might send."""
        depth = self.random.choice((1, 50, 95, 98, 99, 100, 101))
        start, end = varint(77 << 3 | GROUP), varint(77 << 3 | GROUP + 1)
        return start * depth + end * depth

    def message(self, kind: Any, depth: int, *, good: bool) -> bytes:
        """A message with random fields; a ``good`` one has a chance of succeeding."""
        random = self.random
        parts = []
        only = {group.name: random.choice(group.fields).number for group in kind.oneofs}
        for field in kind.fields:
            group = field.containing_oneof
            if good and group is not None and only[group.name] != field.number:
                continue
            count = 1
            if not good or (group is None and field.name not in ("key", "name")):
                count = random.choice((0, 0, 1, 1, 2 if field.is_repeated else 1))
            parts += [self._field(field, depth, good) for _ in range(count)]
        if random.random() < 0.02:
            parts.append(self._group())
        if random.random() < 0.05:
            # Duplicate a field and reorder them.
            parts += parts[:1]
            random.shuffle(parts)
        return b"".join(parts)

    def _field(self, field: FieldDescriptor, depth: int, good: bool) -> bytes:
        random, number = self.random, field.number
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            assert field.message_type is not None
            inner = b""
            if depth:
                inner = self.message(field.message_type, depth - 1, good=good)
            return length_field(number, inner)
        if field.type == FieldDescriptor.TYPE_BYTES:
            return length_field(number, random.choice(GOOD_KEYS if good else KEYS))
        if field.type == FieldDescriptor.TYPE_STRING:
            return length_field(number, random.choice(GOOD_TEXTS if good else TEXTS))
        if field.type == FieldDescriptor.TYPE_BOOL:
            return number_field(number, random.random() < 0.2)
        if good and field.enum_type is not None:
            known = sorted(field.enum_type.values_by_number)
            return number_field(number, random.choice(known))
        value = random.choice(GOOD_NUMBERS if good else NUMBERS)
        if random.random() < 0.02:
            # An overlong varint.
            low = value & 0x7F | 0x80
            return varint(number << 3) + bytes((low, 0x80, 0x80, 0))
        return number_field(number, value)
