"""Makes random WAL calls, simulating a power failure before every disk operation."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from random import Random

from revstore_conformance.simulated_disk import Operation
from revstore_conformance.wal.harness import METADATA
from revstore_conformance.wal.model import ModeledWal, RandomCalls
from revstore_conformance.wal.simulated import DIRECTORY, MakeWal, SimulatedHarness


@dataclass
class PowerCutStats:
    points: int = 0
    """Number of simulated power failures."""
    torn: int = 0
    """Number of those that left a torn write."""


def run_power_cuts(make: MakeWal, seed: int, calls: int) -> PowerCutStats:
    harness, log, stats = SimulatedHarness(make), ModeledWal(), PowerCutStats()
    random, cut_random = Random(seed), Random(seed + 1)

    def recover_copy(operation: Operation) -> None:
        stats.points += 1
        files = harness.files.crashed(cut_random)
        try:
            with closing(make(DIRECTORY, METADATA, False, files)) as wal:
                assert wal.recovery().metadata == METADATA
                log.check_recovered(wal)
                stats.torn += wal.recovery().truncated_bytes > 0
        except Exception as exc:
            raise AssertionError(f"seed {seed}, before {operation}: {exc}") from exc

    harness.files.before = recover_copy
    log.attach(harness.open())
    for number in range(1, calls + 1):
        RandomCalls(log, random, data_bytes_max=700).step()
        if number % 20 == 0:
            _stop(harness, log, random)
            log.attach(harness.open())
    log.close()
    return stats


def _stop(harness: SimulatedHarness, log: ModeledWal, random: Random) -> None:
    """Close the log, kill its process or cut the power, possibly during a sync."""
    chance = random.random()
    if chance < 0.3:
        log.close()
        return
    if random.random() < 0.7:
        RandomCalls(log, random, data_bytes_max=1500).append()
        harness.interrupt_sync(log.wal)
    if chance < 0.6:
        harness.files.kill()
    else:
        harness.files.crash(random)
