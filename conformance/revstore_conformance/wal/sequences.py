"""WAL checks that try every combination of a few calls, which random calls can miss."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import product
from random import Random

from revstore.types import ConfState, HardState, SnapshotMeta
from revstore_conformance.magnitudes import ladder
from revstore_conformance.wal.harness import WalHarness, make_entries
from revstore_conformance.wal.model import ModeledWal

REPLACED_MAX = 1000
REPLACEMENT_BYTES_MAX = 20 << 20


def check_w04_every_short_sequence(harness: WalHarness) -> None:
    """W-04, W-09: any few appends, markers and purges give the same log on reopening.

    Usual cause: recovery replays one kind of record wrongly if another one follows it.
    """
    for names in product(_CALLS, repeat=2 if harness.subject.quick else 3):
        harness.reset()
        log = ModeledWal()
        log.attach(harness.open())
        _append(log, replaced=0, count=6)
        try:
            for name in names:
                _CALLS[name](log)
                log.check()
            log.close()
            log.attach(harness.open())
        except AssertionError as exc:
            exc.add_note(f"the calls were: append, {', '.join(names)}")
            raise
        log.close()


def check_w04_replacements_of_any_size(harness: WalHarness) -> None:
    """W-04: no replaced entry is read again, whatever the depth and size of the change.

    Usual cause: a cache that an append bypasses if it is large or starts too far back.
    """
    depths = ladder(Random(harness.seed), harness.scaled(REPLACED_MAX))
    bytes_max = harness.scaled(REPLACEMENT_BYTES_MAX)
    for depth, size in product(depths, (0, bytes_max // 100, bytes_max)):
        harness.reset()
        log = ModeledWal()
        log.attach(harness.open())
        for count in (depth + 1, max(depth - 1, 1)):
            _append(log, replaced=0, count=depth)
            log.sync()
            log.check()
            _append(log, depth, count, entry_bytes=size // count)
            log.check()
        log.close()


def _append(log: ModeledWal, replaced: int, count: int, entry_bytes: int = 20) -> None:
    """Append in a new term, in place of up to ``replaced`` entries."""
    term = log.state.hard_state.term + 1
    first = max(log.state.last + 1 - replaced, log.first_writable())
    log.append(HardState(term, 1, 0), make_entries(first, count, term, entry_bytes))


def _mark(log: ModeledWal, offset: int, is_conflict: bool = False) -> None:
    """Save a marker at ``offset`` from the last entry, unless it would be stale."""
    state = log.state
    index, term = state.last + offset, state.hard_state.term + 1
    if index > state.snapshot.index:
        if offset <= 0 and not is_conflict:
            term = state.entry(index).term
        log.save_snapshot(SnapshotMeta(index, term, ConfState((1,))))


_CALLS: dict[str, Callable[[ModeledWal], None]] = {
    "append": partial(_append, replaced=0, count=2),
    "replace with fewer": partial(_append, replaced=3, count=2),
    "replace with more": partial(_append, replaced=2, count=3),
    "marker within": partial(_mark, offset=-2),
    "marker at the end": partial(_mark, offset=0),
    "marker past the end": partial(_mark, offset=3),
    "conflicting marker": partial(_mark, offset=-1, is_conflict=True),
    "purge": lambda log: log.purge_to(log.state.snapshot.index),
}
