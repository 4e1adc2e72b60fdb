"""Decides what each round of a workload measures, and how many calls it has."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import harmonic_mean

import msgspec

from revstore_bench.measure import FLUSH_WAIT_S
from revstore_bench.workload import Workload

CYCLE = 3
"""Any this many rounds in a row yield all of the figures."""
MINOR_SHARE = 0.3
"""The share of a round for the phase that does not decide, if it has both."""
FIRST_CALLS = 16
GROWTH_MAX = 20
"""Limits the growth from round to round: a few calls may miss the slow kinds."""
REPEATED_CALLS = 20_000
CALLS_MAX = 200_000
BYTES_MAX = 250_000_000
"""The most calls, and the most keys and values, that a phase holds in memory."""
COLD_CALLS = 1000
P99_CALLS = 500


class Round(msgspec.Struct, frozen=True):
    """The plan for one round. Its times are those of the average subject."""

    full_s: float
    """The phase at full speed, for the throughput."""
    paced_s: float = 0.0
    """The phase at a fixed rate that follows, for the latencies."""
    in_turns: bool = False
    """Run the subjects in alternating time slices, instead of one after another."""
    counts_writes: bool = False
    """Count the device's writes. It cannot tell whose they are, so no turns."""


def choose_round(
    workload: Workload, number: int, seconds: float, can_take_turns: bool
) -> Round:
    """Plan a round on aged stores. ``number`` is negative during the warm-up."""
    # In turns, the flush timer would also run while a store is suspended.
    in_turns = can_take_turns and seconds < FLUSH_WAIT_S
    if number < 0:
        # Paced writes end without a flush, and leave the first round a crash to recover.
        return Round(seconds / 2, seconds / 2 if workload.crash else 0, in_turns)
    counts_writes = workload.writes and (number % CYCLE == 1 or not in_turns)
    if workload.decided_by != "rate":
        minor_s = MINOR_SHARE * seconds
        in_turns = in_turns and not counts_writes
        return Round(minor_s, seconds - minor_s, in_turns, counts_writes)
    if not workload.writes:
        return Round(seconds, seconds / CYCLE, in_turns)
    if number % CYCLE == 0:
        # Paced puts share fewer syncs, so their disk writes would be another figure.
        return Round(seconds, min(seconds, FLUSH_WAIT_S), in_turns)
    return Round(seconds, 0, in_turns and not counts_writes, counts_writes)


class Calls(msgspec.Struct, frozen=True):
    """The size of a round, which is the same for all subjects."""

    count: int
    repeat: int = 1
    """The number of times that the ``count`` calls run at full speed."""
    paced: int = 0


def first_calls(workload: Workload, is_embedded: bool) -> Calls:
    """Size the first warm-up, before any rate is known."""
    return Calls(FIRST_CALLS if is_embedded else 2 * workload.clients)


def next_calls(
    workload: Workload, plan: Round, last: Calls, rates: Sequence[float], offered: float
) -> Calls:
    """Size a round, given each subject's calls per second in the last one."""
    wanted = int(harmonic_mean(rates) * plan.full_s)
    wanted = max(1, min(wanted, GROWTH_MAX * last.count * last.repeat))
    paced = int(offered * plan.paced_s)
    if plan.paced_s:
        paced = max(paced, P99_CALLS if workload.decided_by == "p99_us" else 1)
    if workload.cold:
        return Calls(COLD_CALLS, paced=min(paced, COLD_CALLS))
    most = calls_max(workload)
    if workload.is_repeatable and workload.keys <= most:
        # Generating a get takes longer than running it. As many calls as there are
        # keys can be repeated without finding more of them in a cache.
        most = max(workload.keys, REPEATED_CALLS)
        return Calls(min(wanted, most), max(1, wanted // most), min(paced, most))
    return Calls(min(wanted, most), paced=min(paced, most))


def calls_max(workload: Workload) -> int:
    bytes_per_call = max(1.0, workload.stored_bytes_per_call)
    return max(1, min(CALLS_MAX, int(BYTES_MAX / bytes_per_call)))
