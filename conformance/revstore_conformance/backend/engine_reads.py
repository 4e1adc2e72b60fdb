"""Backend checks for the optional reads of an ``EngineView``.

They read through ``Snapshot``, so they apply to every backend.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from random import Random

from revstore.interfaces.backend import Backend, Pair, Snapshot
from revstore_conformance.backend.harness import KEYSPACES, in_range, read_all, write

ROWS = [(b"%04d" % number, b"v" * (number % 3)) for number in range(0, 2400, 2)]
"""More rows than the usual page of a remote engine. A third have an empty value."""
LONG_ROWS = [(b"0101" + b"x" * 600 + bytes([last]), b"long") for last in range(8)]
STORES = (ROWS, sorted(ROWS + LONG_ROWS))
"""Near a long key, an engine with a key limit is read through ``iterate`` alone."""
RANGES = [(b"", None), (b"0090", b"0110"), (b"0091", b"0091\0"), (b"0199", b"2398")]


def check_multi_gets_agree_with_get(backend: Backend) -> None:
    """B-36: short and long lists of present, absent and repeated keys get their values."""
    random = Random(0)
    keys = [b"", *(b"%04d" % number for number in range(2400))]
    for rows in STORES:
        values = dict(rows)
        with _outdated_snapshot(backend, rows) as snapshot:
            for count in (0, 1, 2, 30, 1500):
                wanted = random.choices(keys, k=count)
                found = snapshot.get_many("beta", wanted)
                assert found == [values.get(key) for key in wanted]
            repeated = [key for key, _ in rows[45:65]] * 2
            assert snapshot.get_many("beta", repeated) == [values[k] for k in repeated]


def check_limits_keep_the_first_rows(backend: Backend) -> None:
    """B-37: a limit or a chunk size, small or large, loses no row in either direction."""
    for rows in STORES:
        with _outdated_snapshot(backend, rows) as snapshot:
            for (lo, hi), reverse in product(RANGES, (False, True)):
                expected = sorted(in_range(rows, lo, hi), reverse=reverse)
                for limit, chunk in ((1, 9), (10, 3), (11, 11), (1100, 5000), (0, 300)):
                    found = read_all(
                        snapshot,
                        "beta",
                        lo,
                        hi,
                        reverse=reverse,
                        limit=limit,
                        chunk=chunk,
                    )
                    assert found == expected[: limit or None]


def check_keys_and_counts_agree_with_rows(backend: Backend) -> None:
    """B-38: lists of keys, and counts in steps of any size, cover exactly the range."""
    for rows in STORES:
        with _outdated_snapshot(backend, rows) as snapshot:
            for (lo, hi), limit in product(RANGES, (3, 10, 1100, 5000)):
                keys = [key for key, _ in in_range(rows, lo, hi)]
                assert snapshot.scan_keys("beta", lo, hi, limit) == keys[:limit]
                count, resume = snapshot.count_some("beta", lo, hi, limit)
                end = hi if resume is None else resume
                assert count == len(in_range(rows, lo, end))
                assert count or not keys
                assert snapshot.count("beta", lo, hi) == len(keys)


@contextmanager
def _outdated_snapshot(backend: Backend, rows: list[Pair]) -> Iterator[Snapshot]:
    """Yield a snapshot with these rows in "beta"; other places and times have others."""
    others = [(b"%04d" % number, b"other") for number in range(0, 2400, 7)]
    write(backend, others, keyspaces=KEYSPACES)
    write(backend, rows, delete_ranges=[(b"", None)], keyspaces=["beta"])
    with backend.snapshot() as snapshot:
        write(backend, others, keyspaces=["beta"])
        yield snapshot
