"""A generator for valid, unusual and malformed requests.

They are encoded by hand, because protobuf libraries will not produce unknown enum
values, invalid UTF-8, wrong wire types, several members of a oneof, or unknown fields.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any

from revstore.proto.varint import varint
from revstore_member.state.apply.wire import TXN_DEPTH_MAX

# The pools are small, so that requests collide.
VALID_KEYS = (b"a", b"b", b"c", b"ab", b"abc", b"\0", b"a\0b", b"z")
VALID_STRINGS = (b"root", b"u", b"r", b"secret", b"p", b"3.5.0", b"http://127.0.0.1:1")
VALID_NUMBERS = (0, 0, 0, 1, 1, 2, 3, 5, 7, 50, 777)
KEYS = (b"a", b"b", b"c", b"ab", b"\0", b"\xff", b"a\0", b"", b"k" * 300, b"v" * 30_000)
STRINGS = (
    *(b"root", b"u", b"r", b"secret", b"3.5.0", b"3.6.0", b"x.y", b"", b"\0"),
    *(b"http://127.0.0.1:2380", b"http://127.0.0.1:1", b"ftp://x", b"http://[::"),
    *(b"\xff\xfe", b"\xed\xa0\x80", b"\xc3", "\u00e9".encode(), b"x" * 5000),
)
NUMBERS = (
    *range(-2, 12),
    *(63, 99, 100, 128, 777, 10**6, 2**31 - 1, 2**31, -(2**31), 2**32, 2**40, 2**53),
    *(9_000_000_000, 9_000_000_001, 2**63 - 1, -(2**63)),
)
HUGE_KEYS = (b"\0" * 1_300_000, b"\xff" * 2**21, b"\0" * 2**21, b"z" * 2_200_000)

VARINT, LENGTH, START_GROUP, END_GROUP = 0, 2, 3, 4


def length_field(number: int, payload: bytes) -> bytes:
    return varint(number << 3 | LENGTH) + varint(len(payload)) + payload


def number_field(number: int, value: int) -> bytes:
    return varint(number << 3 | VARINT) + varint(value)


def nested_txn(levels: int, innermost: bytes, branch: int) -> bytes:
    """Wrap ``innermost`` in ``levels`` nested transactions."""
    message = innermost
    for _ in range(levels):
        message = length_field(branch, length_field(4, message))
    return message


def put_txn(key: bytes, branch: int = 2) -> bytes:
    return length_field(branch, length_field(2, length_field(1, key)))


@dataclass
class RequestGenerator:
    random: Random
    valid_fraction: float = 0.5

    def request(self, kind: Any) -> bytes:
        """Generate a possibly malformed request for the given message descriptor."""
        if kind.name == "TxnRequest" and self._chance(0.2):
            return self._large_txn()
        if kind.name == "PutRequest" and self._chance(0.002):
            return length_field(1, self.random.choice(HUGE_KEYS))
        valid = self._chance(self.valid_fraction)
        raw = self.message(kind, valid)
        if valid or not self._chance(0.25):
            return raw
        cut = self.random.randint(0, len(raw))
        corrupted = raw[:cut] + self._noise(3) + raw[cut + 1 :]
        return self.random.choice((raw[:cut], corrupted, self._noise(200)))

    def message(self, kind: Any, valid: bool = False, depth: int = 4) -> bytes:
        """Fill in random fields. A ``valid`` message has a chance of succeeding."""
        random = self.random
        parts = []
        variants = {random.choice(list(oneof.fields)).name for oneof in kind.oneofs}
        for field in kind.fields:
            if valid and field.containing_oneof is not None:
                count = int(field.name in variants)
            elif valid and field.name in ("key", "name"):
                count = 1
            elif field.is_repeated:
                count = random.choice((0, 0, 1, 1, 2, 3))
            else:
                count = random.choice((0, 0, 0, 1, 1, 1, 1, 2))
            parts += [self._field(field, valid, depth) for _ in range(count)]
        if self._chance(0.02 if valid else 0.05):
            parts.append(self._unknown_field())
        if self._chance(0.05):
            parts += parts[:1]
        if self._chance(0.1):
            random.shuffle(parts)
        return b"".join(parts)

    def _field(self, field: Any, valid: bool, depth: int) -> bytes:
        random, number = self.random, field.number
        if field.message_type is not None:
            inner = self.message(field.message_type, valid, depth - 1) if depth else b""
            return length_field(number, inner)
        if not valid and self._chance(0.01):
            # An arbitrary wire type.
            return varint(number << 3 | random.randrange(8)) + self._noise(12)
        if field.type in (field.TYPE_BYTES, field.TYPE_STRING):
            if not valid and self._chance(0.25):
                return length_field(number, self._noise(40))
            keys, strings = (VALID_KEYS, VALID_STRINGS) if valid else (KEYS, STRINGS)
            pool = keys if field.type == field.TYPE_BYTES else strings
            return length_field(number, random.choice(pool))
        value = self._number(field, valid)
        if self._chance(0.02):
            # An overlong varint.
            return varint(number << 3) + bytes((value & 0x7F | 0x80, 0x80, 0x80, 0))
        return number_field(number, value)

    def _number(self, field: Any, valid: bool) -> int:
        random = self.random
        if field.type == field.TYPE_BOOL:
            return self._chance(0.2) if valid else random.choice((0, 1, 2, 2**64 - 1))
        if field.enum_type is not None and (valid or self._chance(0.4)):
            return int(random.choice(sorted(field.enum_type.values_by_number)))
        if self._chance(0.2):
            return random.randint(1, 200)
        if not valid and self._chance(0.3):
            return random.getrandbits(64)
        return int(random.choice(VALID_NUMBERS if valid else NUMBERS))

    def _large_txn(self) -> bytes:
        """Return a transaction close to the width or depth limit."""
        random = self.random
        if self._chance(0.5):
            width = random.choice((20, 128, 140))
            return b"".join(put_txn(b"wide/%d" % index) for index in range(width))
        depth = random.choice((2, 5, 30, *range(46, 53), 96, 100, TXN_DEPTH_MAX + 1))
        branch = random.choice((2, 3))
        put = put_txn(random.choice(VALID_KEYS), branch)
        return nested_txn(depth, random.choice((b"", put, self._groups())), branch)

    def _unknown_field(self) -> bytes:
        random = self.random
        number = random.randrange(70, 2**29)
        scalar = number_field(random.choice((0, number)), random.choice(NUMBERS))
        blob = length_field(number, self._noise(30))
        return random.choice((scalar, blob, self._groups()))

    def _groups(self) -> bytes:
        """Return unknown groups, mostly nested close to protobuf's depth limit."""
        depth = self.random.choice((1, 50, 95, 98, 99, 100, 101, 200))
        start, end = varint(77 << 3 | START_GROUP), varint(77 << 3 | END_GROUP)
        return start * depth + end * depth

    def _noise(self, size_max: int) -> bytes:
        return self.random.randbytes(self.random.randint(0, size_max))

    def _chance(self, probability: float) -> bool:
        # Hypothesis shrinks integers toward 0, which must mean "no".
        return self.random.randrange(1000) >= 1000 * (1 - probability)
