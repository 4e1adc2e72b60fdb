"""The kernel unpads keys as Python does, also if their padding is damaged."""

import random

from revstore.common.kernels import suspended
from revstore_lmdb.padding import PADDING, unpad_rows

LONG_CASES = 200_000
ROWS = 500


def compare(seed):
    rng = random.Random(seed)
    sizes = rng.choices((*range(14), 511), k=ROWS)
    keys = [bytes(rng.choices(PADDING * 3 + b"\0\xff", k=size)) for size in sizes]
    rows = [(key, rng.randbytes(2)) for key in keys]
    for padding in (PADDING, b""):
        with suspended():
            expected = unpad_rows(padding, rows)
        assert unpad_rows(padding, rows) == expected
    return ROWS
