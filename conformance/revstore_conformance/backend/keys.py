"""Backend checks with edge-case keys: long, nearly identical, or empty.

Engines cap the key length (511 bytes in LMDB 0.9, 1978 in 1.0) or split long keys. The
lengths used here straddle every known limit.
"""

from __future__ import annotations

import random

from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    Backend,
)
from revstore_conformance.backend.harness import (
    BackendHarness,
    contents,
    in_range,
    read_all,
    write,
)

LENGTHS = (0, 1, 2, 254, 255, 503, 504, 505, 510, 511, 512, 513, 1005, 1006, 1007)
LONG_LENGTHS = (1515, 1978, 1979, 4096, 65_536, 100_000)


def edge_case_keys() -> list[bytes]:
    """Return sorted keys of all lengths that share long prefixes."""
    keys = set()
    for length in LENGTHS + LONG_LENGTHS:
        for fill in (b"\x00", b"p", b"\xff"):
            stem = fill * length
            keys.add(stem)
            if length < KEY_BYTES_MAX and fill == b"p":
                keys |= {stem + b"\x00", stem + b"\xff", stem + b"p\x00", stem + b"q"}
        if length:
            keys |= {b"p" * (length - 1) + b"o", b"p" * (length - 1) + b"q"}
    keys |= {b"s" * 600 + bytes((last,)) for last in (0, 1, 127, 128, 254, 255)}
    return sorted(keys)


def check_edge_case_keys_are_found_and_ordered(
    backend: Backend, harness: BackendHarness
) -> None:
    """B-03, B-04: every key is found and every range is correct, for any key length."""
    rng = random.Random(harness.seed)
    keys = edge_case_keys()
    shuffled = rng.sample(keys, len(keys))
    for start in range(0, len(shuffled), 7):
        pairs = [(key, b"v%d" % len(key)) for key in shuffled[start : start + 7]]
        write(backend, pairs)
    with backend.snapshot() as snapshot:
        model = [(key, b"v%d" % len(key)) for key in keys]
        assert read_all(snapshot, "alpha") == model
        assert read_all(snapshot, "alpha", reverse=True) == model[::-1]
        assert snapshot.count("alpha", b"", None) == len(keys)
        assert snapshot.get_many("alpha", keys) == [value for _, value in model]
        absent = [key + b"\x01" for key in keys if key + b"\x01" not in set(keys)]
        assert snapshot.get_many("alpha", absent) == [None] * len(absent)
        assert snapshot.get_many("beta", keys) == [None] * len(keys)
        bounds = keys + absent
        for _ in range(300):
            lo, hi = rng.choice(bounds), rng.choice([*bounds, None])
            limit = rng.choice((0, 0, 1, 3))
            expected = in_range(model, lo, hi)
            rows = read_all(snapshot, "alpha", lo, hi, limit=limit)
            assert rows == expected[: limit or None], (lo[:9], len(lo))
            assert snapshot.count("alpha", lo, hi) == len(expected)
            rows = read_all(snapshot, "alpha", lo, hi, limit=limit, reverse=True)
            assert rows == expected[::-1][: limit or None], (lo[:9], len(lo))


def check_edge_case_keys_are_deleted(backend: Backend, harness: BackendHarness) -> None:
    """B-03: deletes and range deletes remove exactly the right keys."""
    rng = random.Random(harness.seed)
    keys = edge_case_keys()
    write(backend, [(key, key[-9:]) for key in keys])
    live = set(keys)
    while live:
        if rng.random() < 0.3:
            lo, hi = sorted(rng.sample([*keys, b"\xff" * 100_001], 2))
            lowest_keys = sorted(live)[: rng.randint(1, 9)]
            if rng.random() < 0.8:
                lo, hi = lowest_keys[0], lowest_keys[-1] + b"\x00"
            write(backend, delete_ranges=[(lo, hi)])
            live -= {key for key in live if lo <= key < hi}
        else:
            deletes = rng.sample(sorted(live), min(len(live), 5))
            write(backend, deletes=deletes)
            live -= set(deletes)
        assert contents(backend)["alpha"] == [(key, key[-9:]) for key in sorted(live)]
    if harness.capabilities.verify:
        assert backend.verify() == []
    write(backend, [(b"p" * 1000, b"again")])
    assert contents(backend)["alpha"] == [(b"p" * 1000, b"again")]


def check_longest_key(backend: Backend) -> None:
    """B-03: a maximum-size key can be stored, found, scanned and deleted."""
    longest = bytes(range(256)) * (KEY_BYTES_MAX // 256)
    similar = longest[:-1] + b"\x00"
    write(backend, [(longest, b"1"), (similar, b"2"), (b"z", b"3")])
    with backend.snapshot() as snapshot:
        assert snapshot.get("alpha", longest) == b"1"
        expected = [(similar, b"2"), (longest, b"1"), (b"z", b"3")]
        assert read_all(snapshot, "alpha") == expected
        assert read_all(snapshot, "alpha", reverse=True) == expected[::-1]
        assert read_all(snapshot, "alpha", longest, b"z") == [(longest, b"1")]
    write(backend, deletes=[longest], delete_ranges=[(similar, longest)])
    assert contents(backend)["alpha"] == [(b"z", b"3")]
