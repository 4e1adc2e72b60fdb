"""The kernel decodes stored rows as protobuf does, or leaves them to it."""

import random

from google.protobuf.message import DecodeError

from revstore.common.kernels import suspended
from revstore.proto import kv_pb2
from revstore_library.embedded.rows import ROWS, decode_pair, decode_pairs

LONG_CASES = 200_000
ROW_COUNT = 200


def make_row(rng):
    def text():
        return rng.randbytes(rng.choice((0, 1, 127, 128, 300)))

    def number():
        return rng.choice((0, 1, 1, -1)) * rng.getrandbits(rng.randint(1, 63))

    return kv_pb2.KeyValue(
        key=text(),
        value=text(),
        create_revision=number(),
        mod_revision=number(),
        version=number(),
        lease=number(),
    ).SerializeToString()


def alter(rng, row):
    """Cut a row short, change a byte, or repeat its fields."""
    at = rng.randint(0, len(row))
    changed = row[:at] + rng.randbytes(1) + row[at + 1 :]
    return rng.choice((row[:at], changed, row + make_row(rng)))


def outcome(decode, argument):
    try:
        return decode(argument)
    except DecodeError:
        return DecodeError


def decode_each_way(rows):
    return [(outcome(decode_pair, row), outcome(decode_pairs, [row])) for row in rows]


def compare(seed):
    rng = random.Random(seed)
    rows = [make_row(rng) for _ in range(ROW_COUNT)]
    altered = [alter(rng, row) for row in rows]
    with suspended():
        pairs = decode_pairs(rows)
        outcomes = decode_each_way(rows + altered)
    assert ROWS.code.decode_pairs(rows) == pairs
    assert decode_each_way(rows + altered) == outcomes
    return 2 * ROW_COUNT
