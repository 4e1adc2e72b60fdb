"""A union of key ranges, compared with a search through all of them."""

from itertools import product
from random import Random

from revstore_member.state.mvcc.reads.key_ranges import KeyRanges

KEYS = [bytes(key) for size in range(3) for key in product(b"\0ab", repeat=size)]


def test_union():
    """Ranges may be empty, open-ended, nested, overlapping or adjacent."""
    for seed in range(300):
        random = Random(seed)
        count = random.randrange(5)
        lows = random.choices(KEYS, k=count)
        ranges = list(zip(lows, random.choices([None, *KEYS], k=count), strict=True))
        union = KeyRanges(ranges)
        for key in KEYS:
            expected = any(lo <= key and (hi is None or key < hi) for lo, hi in ranges)
            assert (key in union) == expected, seed
            assert expected or not union.has_all_keys, seed
