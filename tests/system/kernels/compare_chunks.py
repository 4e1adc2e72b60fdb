"""The kernel copies an engine's rows and keys as Python does, and takes as many."""

import random

from revstore.common.kernels import suspended
from revstore.interfaces._engine_chunks import CHUNK_BYTES, take_keys, take_rows

LONG_CASES = 200_000
CALLS = 100
LARGE_VALUE = bytes(CHUNK_BYTES // 2 - 2)


class Subclass(bytes):
    pass


def outcome(function, items, arguments):
    """Return the result with its types, or the exception, and the items left over."""
    remaining = iter(items)
    try:
        result = function(remaining, *arguments)
    except TypeError:
        return TypeError, len(list(remaining))
    taken = result[0] if isinstance(result, tuple) else result or []
    parts = [p for item in taken for p in (item if type(item) is tuple else [item])]
    return result, all(isinstance(p, bytes) for p in parts), len(list(remaining))


def compare(seed):
    rng = random.Random(seed)

    def key():
        return bytes(rng.choices(b"\0a\xff", k=rng.randrange(6)))

    def disguised(data):
        """As some engine may return it, or as damage may leave it."""
        kinds = (bytes, bytearray, memoryview, Subclass, len, repr)
        (kind,) = rng.choices(kinds, (60, 5, 5, 5, 1, 1))
        return data if data is LARGE_VALUE else kind(data)

    for _ in range(CALLS):
        reverse = rng.random() < 0.5
        keys = sorted((key() for _ in range(rng.randrange(8))), reverse=reverse)
        values = rng.choices((b"", b"value", LARGE_VALUE), k=len(keys))
        keys = list(map(disguised, keys))
        rows = list(zip(keys, map(disguised, values), strict=True))
        bound = rng.choice((None, key()))
        sizes = rng.randrange(1, 9), rng.randrange(4), rng.randrange(3, 7)
        for call in (
            (take_rows, rows, (bound, reverse, *sizes)),
            (take_keys, keys, (bound, *sizes)),
        ):
            with suspended():
                expected = outcome(*call)
            assert outcome(*call) == expected
    return CALLS
