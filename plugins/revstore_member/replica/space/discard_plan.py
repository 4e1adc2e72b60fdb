"""Decides how much history ``--when-full=compact`` discards.

The *slack* is the room that a store would have without any history. The *need* is the
room that it must have now, such as a waiting write's size. The first row that matches
applies:

    finding                                              verdict
    ---------------------------------------------------  --------------------------
    the room covers the need, and a tenth of the slack   KEEP
    the slack covers no more than the need               KEEP if the room covers it
                                                         too, otherwise REFUSE
    the rows that await a merge suffice for the goal     MERGE
    otherwise                                            DISCARD up to the goal

The *goal* is a fifth of the slack, and at least a useful amount more than the need.
The shares are of the slack, not of the limit, so a store that is nearly full of live
data still keeps most of the history that fits.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from revstore.common.steps import Steps
from revstore_member.replica.space.counting import ROW_OVERHEAD_BYTES
from revstore_member.state.mvcc.bulk.batches import BATCH_ROWS, read_batch
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import REPLACED

START_SHARE = 0.1
GOAL_SHARE = 0.2
MERGED_GOAL_SHARE = 0.3
"""An engine that defers deletes rewrites all its data each time, so it frees more."""
USEFUL_SHARE = 0.01
"""A smaller gain, as a share of the store, would only put the refusal off by a moment."""


class Fullness(NamedTuple):
    """A member's flushed state, in bytes of writes."""

    room: float
    gain: float
    """The room that discarding all history would add."""
    used: float
    need: float = 0
    defers_deletes: bool = False
    dead: float = 0
    """The room that a merge would add by itself."""


class Verdict(Enum):
    KEEP = auto()
    MERGE = auto()
    DISCARD = auto()
    REFUSE = auto()


class Plan(NamedTuple):
    verdict: Verdict
    history_share: float = 0.0
    """The part of the history to discard."""


def make_plan(state: Fullness) -> Plan:
    """See the table above."""
    merged_room = state.room + state.dead
    slack = merged_room + state.gain
    if state.room >= max(state.need, START_SHARE * slack):
        return Plan(Verdict.KEEP)
    useful_room = state.need + USEFUL_SHARE * state.used
    if slack < useful_room:
        return Plan(Verdict.KEEP if state.room >= state.need else Verdict.REFUSE)
    goal_share = MERGED_GOAL_SHARE if state.defers_deletes else GOAL_SHARE
    goal = max(goal_share * slack, useful_room)
    if merged_room >= goal:
        return Plan(Verdict.MERGE)
    return Plan(Verdict.DISCARD, (goal - merged_room) / state.gain)


def find_revision(store: Store, history_share: float) -> Steps[int]:
    """Return the lowest revision whose compaction discards a share of the history.

    Versions differ in size, so this adds up the oldest ones. Raises: StorageError.
    """
    flushed_revision = store.layers.base
    ledger = store.layers.checked_view().ledger
    total = ledger.value_bytes.get(REPLACED, 0)
    total += ROW_OVERHEAD_BYTES * ledger.tally(REPLACED).rows
    missing = history_share * total
    position: bytes | None = b""
    while position is not None:
        view = store.layers.checked_view()
        rows, position = read_batch(view, REPLACED, position, None, BATCH_ROWS)
        for key, value in rows.pairs():
            missing -= ROW_OVERHEAD_BYTES + len(value)
            if missing <= 0:
                return decode_change(key, b"").main
        yield
    return flushed_revision
