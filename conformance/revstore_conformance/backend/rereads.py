"""Backend checks that repeat every read after a write, to expose stale state."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import ExitStack
from itertools import product

from revstore.interfaces.backend import Backend, Durability, Snapshot
from revstore_conformance.backend.batches import History
from revstore_conformance.backend.harness import (
    BackendHarness,
    in_range,
    numbered_rows,
    read_all,
    write,
    write_pairs,
)

ROWS = 40
ROUNDS = 10
SCAN_LIMIT = 3
HOLE_ROWS = 1000


def check_rereads_after_each_write(backend: Backend, harness: BackendHarness) -> None:
    """B-02, B-05: after any write, each read is right in both old and new snapshots.

    Usual cause: a cache that one kind of write does not invalidate, or that snapshots
    of different ages share.
    """
    history = History(harness.seed)
    history.add("alpha", puts=ROWS, others=False)
    backend.write(history.batches[0], Durability.VOLATILE)
    for _ in range(harness.scaled(ROUNDS)):
        for kind in ("ranges", "deletes", "overwrites", "puts"):
            before = history.states[-1]["alpha"]
            with ExitStack() as stack:
                used, unused = (stack.enter_context(backend.snapshot()) for _ in "12")
                _read_around(used, before, before)
                after = _change(backend, history, kind)
                new = stack.enter_context(backend.snapshot())
                views = ((new, after), (used, before), (unused, before), (new, after))
                for snapshot, rows in views:
                    _read_around(snapshot, rows, before | after)


def check_reads_across_holes(backend: Backend) -> None:
    """B-04: reads step over a long run of deleted rows, at either end or in between.

    Usual cause: a seek or a step ends at a page that the deletes have emptied.
    """
    rows = numbered_rows(3 * HOLE_ROWS, bytes(100))
    for first, by_range in product(range(0, len(rows), HOLE_ROWS), (False, True)):
        hole = [key for key, _ in rows[first : first + HOLE_ROWS]]
        write(backend, rows)
        if by_range:
            write(backend, delete_ranges=[(hole[0], hole[-1] + b"\0")])
        else:
            write(backend, deletes=hole)
        kept = dict(rows[:first] + rows[first + HOLE_ROWS :])
        with backend.snapshot() as snapshot:
            _read_around(snapshot, kept, (b"", hole[0], hole[HOLE_ROWS // 2], hole[-1]))


def _change(backend: Backend, history: History, kind: str) -> dict[bytes, bytes]:
    """Write a batch with one kind of change, and return the resulting rows."""
    if kind == "overwrites":
        rows = history.states[-1]["alpha"]
        pairs = [(key, rows[key] + b"+") for key in sorted(rows)[::3]]
        history.states.append(history.states[-1] | {"alpha": rows | dict(pairs)})
        write_pairs(backend, "alpha", pairs)
    else:
        counts = {"ranges": 1, "deletes": 4, "puts": 9}
        batch = history.add("alpha", range_rows=5, others=False, **{kind: counts[kind]})
        backend.write(batch, Durability.VOLATILE)
    return history.states[-1]["alpha"]


def _read_around(view: Snapshot, rows: dict[bytes, bytes], at: Iterable[bytes]) -> None:
    """Make every kind of read at each of the given keys."""
    keys, last = sorted(at), sorted(rows.items())[::-1][:SCAN_LIMIT]
    assert read_all(view, "alpha", reverse=True, limit=SCAN_LIMIT) == last
    assert view.get_many("alpha", keys) == [rows.get(key) for key in keys]
    for key in keys:
        below, above = (
            in_range(rows.items(), b"", key),
            in_range(rows.items(), key, None),
        )
        assert view.get("alpha", key) == rows.get(key)
        assert read_all(view, "alpha", key, limit=SCAN_LIMIT) == above[:SCAN_LIMIT]
        backward = read_all(view, "alpha", b"", key, reverse=True, limit=SCAN_LIMIT)
        assert backward == below[::-1][:SCAN_LIMIT]
        assert view.scan_keys("alpha", key, None, 1) == [k for k, _ in above[:1]]
        assert view.count("alpha", key, None) == len(above)
        neighbors = (below[-1] if below else None, above[0] if above else None)
        assert view.get_neighbors("alpha", key) == neighbors
