"""The bounds-checked reader and writer, against slices of ``bytes``."""

import random

import pytest
from google_crc32c import extend

from revstore.common.kernels import Kernel
from revstore.proto.varint import varint

KERNEL = Kernel("revstore.common", "spans")
CASES = 2000
LONG_CASES = 1_000_000
EDGES = (0, 1, 127, 128, 2**32, 2**63, 2**64 - 9, 2**64 - 1)


def number_field(data, tag):
    """Return the value of a field in its shortest form, and the bytes after it."""
    for end in range(2, 12):
        body = data[1:end]
        number = sum((byte & 127) << 7 * n for n, byte in enumerate(body))
        if data[:1] == bytes([tag]) and number < 2**64 and body == varint(number):
            return number, data[end:]
    return None


def expected_read(data, offset, size, tag):
    def part(length):
        return data[offset : offset + length] if offset + length <= len(data) else None

    number = field = number_field(data[offset:], tag)
    if number:
        value, after = number
        number = value, len(after)
        field = (after[:value], len(after) - value) if value <= len(after) else None
    word = part(size & 7) or b""
    numbers = int.from_bytes(word, "little"), int.from_bytes(word, "big")
    return part(size), *numbers, number, field, extend(tag, part(size) or b"")


def compare(seed):
    rng = random.Random(seed)
    for _ in range(CASES):
        pieces = [b"\n", b"\n", b"\x80", b"\0", b"\x02", varint(rng.choice(EDGES))]
        data = b"".join(rng.choices([*pieces, rng.randbytes(9)], k=rng.randrange(7)))
        offset, size = (
            rng.choice(EDGES if rng.random() < 0.2 else range(len(data) + 2))
            for _ in range(2)
        )
        arguments = data, offset, size, 10
        assert KERNEL.code.read(*arguments) == expected_read(*arguments), arguments
        with memoryview(data)[offset:] as view:
            assert KERNEL.code.copy(view) == data[offset:]
        number = rng.choice(EDGES)
        output = b"\n%b%b\x10%b" % (varint(len(data)), data, varint(number))
        output += number.to_bytes(8, "little")[:4] + number.to_bytes(8) + bytes(3)
        assert KERNEL.code.write(data, number, len(output)) == output
        with pytest.raises(AssertionError, match="miscalculated"):
            KERNEL.code.write(data, number, rng.choice((0, 2, len(output) - 1, 999)))
    return CASES
