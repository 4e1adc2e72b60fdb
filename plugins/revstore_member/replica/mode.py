"""How a shell drives its replica. The mode is fixed when the member is opened."""

from __future__ import annotations

from math import inf

import msgspec

LOOP_SYNC_MAX_S = 0.001
"""A server's disk counts as slow if the average sync on the loop takes longer than this.
The calls that arrive during such a sync lose more than the two context switches cost."""
SHARED_LOOP_SYNC_MAX_S = 0.002


class Mode(msgspec.Struct, frozen=True, kw_only=True):
    """The properties of a shell that the replica's fast paths depend on."""

    uses_steps: bool = False
    """Apply long requests incrementally, and delete large ranges with tombstones, so
    that the loop stays responsive. No other thread may then read the store."""
    wakes_shell: bool = False
    """The log wakes the shell after a sync, so proposals can wait for that."""
    loop_sync_max_s: float = 0.0
    """A lone request is synced on the loop while syncs are faster than this."""
    loop_sync_entries_max: int = 1
    """A batch of up to this many requests counts as a lone one."""
    calls_arrive_singly: bool = False
    """Concurrent calls reach the loop one at a time, through another thread (see
    ``TransportCapabilities.groups_calls``)."""
    polls_after_reads: bool = False
    """Keep the loop awake after a lone read (``BusyWait``). Needs a real clock."""
    yields_to_flushes: bool = False
    """Let a flush that is behind compute first (``FlushPriority``). Needs a real clock."""
    responds_before_events: bool = False
    """Notify the watchers after the responses, so that a writer does not wait for them.
    Otherwise a program's own watchers have the events when its write returns."""
    raises_space_alarm: bool = True
    """A write over the quota raises NOSPACE, instead of just being refused."""
    is_embedded: bool = False
    """Advice names the keywords of ``open``, instead of flags and commands."""


MANUAL = Mode()
"""For a caller that pumps the replica and syncs its log itself."""

EMBEDDED = Mode(
    wakes_shell=True, loop_sync_max_s=inf, raises_space_alarm=False, is_embedded=True
)
"""Reads do not need the store's thread, and other writes wait for the disk anyway, so
that thread syncs no matter how slow the disk is."""

SHARED = Mode(
    wakes_shell=True,
    loop_sync_max_s=SHARED_LOOP_SYNC_MAX_S,
    loop_sync_entries_max=16,
    raises_space_alarm=False,
    is_embedded=True,
)
"""Other processes' reads do need that thread. Their writes come one at a time, so a
small batch leaves it nothing else to do during a sync."""


def server_mode(
    *, groups_calls: bool = True, may_block: bool = True, may_poll: bool = True
) -> Mode:
    """Return a server's mode. Unless ``may_block``, its loop never waits for a sync."""
    return Mode(
        uses_steps=True,
        wakes_shell=True,
        # If calls arrive singly, a sync on the loop would delay the next one.
        loop_sync_max_s=LOOP_SYNC_MAX_S if groups_calls and may_block else 0.0,
        calls_arrive_singly=not groups_calls,
        polls_after_reads=groups_calls and may_poll,
        yields_to_flushes=may_poll,
        responds_before_events=True,
    )
