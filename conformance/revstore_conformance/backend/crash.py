"""Backend checks that kill the writer or simulate a power failure.

A kill loses only what is in the process's memory. A power failure may also lose
anything that has not been synced.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

from revstore.interfaces.backend import (
    Backend,
    Durability,
)
from revstore_conformance.backend import child, scripts
from revstore_conformance.backend.harness import (
    KEYSPACES,
    BackendHarness,
    contents,
)
from revstore_conformance.harness import last_step
from revstore_conformance.power_failures import PowerFailures

ROUNDS = 2
ACKNOWLEDGED_MAX = 120
BATCHES = 60


def check_kill_while_writing_sync(harness: BackendHarness) -> None:
    """B-01, B-06: batches acknowledged with SYNC survive a kill."""
    _kill_while_writing(harness, Durability.SYNC)


def check_kill_while_writing_ordered(harness: BackendHarness) -> None:
    """B-01, B-07: with ORDERED, a prefix of complete batches survives a kill."""
    _kill_while_writing(harness, Durability.ORDERED)


def check_power_cut_sync(harness: BackendHarness) -> None:
    """B-01, B-06: batches acknowledged with SYNC survive a power failure."""
    _record(harness, child.write_batches, Durability.SYNC, BATCHES).cut_at_random()


def check_power_cut_ordered(harness: BackendHarness) -> None:
    """B-01, B-06, B-07: with ORDERED, a prefix of batches survives a power failure.

    The prefix includes everything written before ``sync`` or ``close`` returned.
    """
    _record(harness, child.write_batches, Durability.ORDERED, BATCHES).cut_at_random()


def check_power_cut_between_files(harness: BackendHarness) -> None:
    """B-07: a power failure that keeps a newer file and truncates an older one is safe."""
    # Enough to fill several small log files.
    count = (2 if harness.subject.quick else 5) * BATCHES
    _record(harness, child.write_batches, Durability.ORDERED, count).cut_between_files()


def check_power_cut_across_restarts(harness: BackendHarness) -> None:
    """B-06, B-01, B-07: a sync covers all earlier writes, even those of a killed process."""
    failures = _record_script(harness)
    failures.cut_after_acks()
    failures.cut_at_random()


def check_power_cut_in_large_batches(harness: BackendHarness) -> None:
    """B-01, B-06: large batches are as atomic and as durable as small ones."""
    for level in (Durability.SYNC, Durability.ORDERED)[: harness.scaled(2)]:
        failures = _record_script(harness, level)
        failures.kill_during_long_steps()
        failures.cut_after_acks()


def check_interrupted_large_batches(harness: BackendHarness) -> None:
    """B-01, B-11: a large write that is killed or fails near its end leaves no trace.

    Usual cause: a large batch is split into several transactions, or is not rolled back.
    """
    _require_durability(harness, Durability.ORDERED)
    harness.require_files()
    harness.run_child((scripts.interrupt_large_batches,), harness.new_directory())


def check_failed_sync_is_fatal(harness: BackendHarness) -> None:
    """B-06, B-11: a write whose sync failed is never acknowledged, even after a retry."""
    for level in (Durability.SYNC, Durability.ORDERED)[: harness.scaled(2)]:
        failures = _record(harness, child.write_until_error, level, BATCHES // 2)
        failures.cut_after_failed_syncs()


def check_works_in_a_member(harness: BackendHarness) -> None:
    """B-22: a member with this backend serves clients, and survives a kill."""
    harness.run_in_members()


def _kill_while_writing(harness: BackendHarness, level: Durability) -> None:
    _require_durability(harness, level)
    random = Random(harness.seed)
    for _ in range(harness.scaled(ROUNDS)):
        path, after = harness.new_directory(), 1 + random.randint(1, ACKNOWLEDGED_MAX)
        output = harness.kill_child((child.write_forever, level), path, after)
        _verify(harness, level, path, output if level >= Durability.SYNC else b"")


def _record(
    harness: BackendHarness, writer: Callable[..., None], level: Durability, count: int
) -> PowerFailures:
    _require_durability(harness, level)
    verify = partial(_verify, harness, level)
    return PowerFailures(harness, (writer, level, count), verify)


def _record_script(harness: BackendHarness, large_level: int = 0) -> PowerFailures:
    _require_durability(harness, Durability.SYNC)
    verify = partial(
        scripts.verify, harness, scripts.make_script(harness, large_level).history
    )
    return PowerFailures(harness, (scripts.run_script, large_level), verify)


def _require_durability(harness: BackendHarness, level: Durability) -> None:
    is_supported = harness.capabilities.durability_max >= level
    harness.require(is_supported, f"durability below {level.name}")


def _verify(harness: BackendHarness, level: Durability, path: Path, log: bytes) -> None:
    """Check that the store reopens, has every acknowledged batch, and still works."""
    backend = harness.open(path)
    last, durable = _last_batch(backend), last_step(log, "acked")
    assert last >= durable, f"durable batches {last + 1} to {durable} were lost"
    if harness.capabilities.verify:
        assert backend.verify() == []
    backend.write(child.make_batch(last + 1), level)
    assert _last_batch(backend) == last + 1
    backend.close()


def _last_batch(backend: Backend) -> int:
    """Return the last batch number, checking that all batches up to it are complete."""
    stored = contents(backend)
    last = int(stored["alpha"][-1][0]) if stored["alpha"] else 0
    numbers = range(1, last + 1)[-child.WINDOW :]
    for name in KEYSPACES:
        expected = [child.make_row(number, name) for number in numbers]
        assert stored[name] == expected, f"a batch is incomplete or missing in {name}"
    return last
