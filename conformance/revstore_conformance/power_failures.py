"""Simulated power failures that need no support from the plugin.

A child process runs under strace, and its system calls are replayed on a simulated disk
that drops some of the unsynced data. Raises NotRun where strace is unavailable, or the
trace does not show all that the plugin has done; see ``replay``.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import TypeVar

from revstore_conformance.checks import EVIDENCE_TITLE, STEPS_TITLE, keeping_comparison
from revstore_conformance.failures import NotRun
from revstore_conformance.harness import ChildTask, PluginUnderTest
from revstore_conformance.replay import Replay
from revstore_conformance.simulated_disk import (
    CRASH_OUTCOMES,
    EVERYTHING,
    METADATA_ONLY,
    NOTHING,
    SimulatedFiles,
    write_contents,
)
from revstore_conformance.system_calls import (
    CUT_SHORT,
    END_OF_PROCESS,
    Call,
    is_ambiguous,
    parse_trace,
    record,
    sync_boundaries,
    syncs_after_output,
    syncs_by_event,
)

T = TypeVar("T")
Verify = Callable[[Path, bytes], None]

CUTS_MAX = 40
FAILED_SYNCS_MAX = 1
LONG_STEPS = 4
KILL_POINTS = (0.2, 0.5, 0.8)
CUTS_AFTER_FAILED_SYNC = 4
RECORDINGS_MAX = 20
NO_SYNC_MISSING = (
    "no sync is missing: the check also fails if all that was written survives, "
    "as after a kill"
)
LOSS = "the check fails if only this is lost, and passes if nothing is"
PARTIAL_LOSS = (
    f"{LOSS}; it also passes if all unsynced changes are lost, so a later change "
    "depends on this one, or recovery mishandles a torn write"
)


class PowerFailures:
    """Records ``task``; each public method then tries one family of power failures.

    After each failure, ``verify`` gets the surviving files and the output so far.
    """

    def __init__(
        self, harness: PluginUnderTest, task: ChildTask, verify: Verify
    ) -> None:
        harness.require_files()
        self._harness = harness
        self._task = task
        self._verify = verify
        self._record()
        *_, replay = self._replay()
        if CUT_SHORT not in self._calls:
            replay.compare_with_real_files()

    def cut_at_random(self) -> None:
        cuts = sync_boundaries(self._calls)
        self._cut({cuts[-1], *self._sample(cuts, CUTS_MAX)}, keep=None)

    def cut_after_acks(self) -> None:
        """Lose all unsynced data right after each acknowledgement."""
        events = [
            (number, "sync" if call.is_sync() else call.event())
            for number, call in enumerate(self._calls)
            if call.is_sync() or call.is_output()
        ]
        # Of several acknowledgements with no sync between, the last promises the most.
        pairs = pairwise([*events, (0, "")])
        cuts = {
            number for (number, this), (_, then) in pairs if this == "acked" != then
        }
        self._cut(cuts, keep=0.0)

    def kill_during_long_steps(self) -> None:
        """Keep everything that was written up to several points in each long step."""
        outputs = [n for n, call in enumerate(self._calls) if call.is_output()]
        spans = sorted(pairwise(outputs), key=lambda span: span[0] - span[1])
        points = () if self._harness.subject.quick else KILL_POINTS
        cuts = {a + int((b - a) * p) for a, b in spans[:LONG_STEPS] for p in points}
        for a, b in spans[:LONG_STEPS]:
            # A step that is split into several commits shows it at its first sync.
            cuts.update([n for n in range(a, b) if self._calls[n].is_sync()][:1])
        for number, replay in enumerate(self._replay()):
            if number in cuts:
                self._check(replay, replay.files.after_cut(EVERYTHING), EVERYTHING.text)

    def cut_after_failed_syncs(self) -> None:
        """Inject a sync error first. As on Linux, data is lost but a retry succeeds."""
        self._require_own_syncs()
        groups = list(syncs_by_event(self._calls).values())
        # Each method that syncs has its own error path. A quick run tries only one.
        syncs = [group[0] for group in groups[1:]] + self._sample(
            groups[0], FAILED_SYNCS_MAX
        )
        for name, number in syncs[-1:] if self._harness.subject.quick else syncs:
            self._record(fault=f"{name}:error=EIO:when={number}")
            failed = [
                number
                for number, call in enumerate(self._calls)
                if call.is_sync() and call.result < 0
            ]
            cuts = [n for n in sync_boundaries(self._calls) if failed and n > failed[0]]
            self._cut({*cuts[:CUTS_AFTER_FAILED_SYNC], len(self._calls) - 1}, keep=0.0)

    def cut_after_restart(self, restart: ChildTask) -> None:
        """Kill the child at each sync, and run ``restart`` on its unsynced files."""
        self._require_own_syncs()
        for name, number in syncs_after_output(self._calls):
            self._record(f"{name}:signal=KILL:when={number}", restart)
            self._cut({len(self._calls) - 1}, keep=0.0)

    def cut_everywhere(self) -> None:
        """Try all ``CRASH_OUTCOMES`` after every call, skipping duplicate states."""
        seen = set[int]()
        for replay in self._replay():
            for outcome in CRASH_OUTCOMES:
                disk = replay.files.after_cut(outcome)
                files = disk.contents(self._root)
                state = hash((bytes(replay.output), *sorted(files.items())))
                if state not in seen:
                    seen.add(state)
                    self._check(replay, disk, outcome.text)

    def cut_between_files(self) -> None:
        """Whenever several files are dirty, lose one file's changes at a time.

        This can happen because file systems write files back in any order.
        """
        seen = set[tuple[str, ...]]()
        for replay in self._replay():
            dirty = replay.files.dirty_files(self._root)
            if len(dirty) > 1 and dirty not in seen:
                seen.add(dirty)
                for loss in replay.files.after_cut(METADATA_ONLY).losses(self._root):
                    if loss.path in dirty:
                        disk = replay.files.after_losses([loss])
                        self._check(
                            replay, disk, f"everything but the end of {loss.path}"
                        )

    def _require_own_syncs(self) -> None:
        """Stop unless there is a sync that strace can interrupt."""
        if not syncs_after_output(self._calls):
            self._cut({len(self._calls) - 1}, keep=0.0)  # Fails if nothing is durable.
            raise NotRun(
                "the plugin syncs without calling fsync or fdatasync itself, as with "
                "O_DSYNC, so the suite cannot interrupt a sync"
            )

    def _record(self, fault: str = "", restart: ChildTask | None = None) -> None:
        """Record the task, again if a kill has hit another thread during a change."""
        for _ in range(RECORDINGS_MAX):
            self._root = self._harness.new_directory().resolve()
            self._calls: list[Call] = self._trace(self._task, fault)
            self._calls += self._trace(restart) if restart else []
            if not is_ambiguous(self._calls):
                return
        raise NotRun(
            f"in {RECORDINGS_MAX} recordings, a kill always hit a thread that was "
            "changing a file, so the files cannot be reconstructed"
        )

    def _trace(self, task: ChildTask, fault: str = "") -> list[Call]:
        trace = self._root.with_suffix(".trace")
        command = self._harness.child_command(task, self._root)
        record(command, trace, fault, self._harness.child_timeout_s)
        return [*parse_trace(trace), END_OF_PROCESS]

    def _sample(self, items: list[T], count_max: int) -> list[T]:
        count = min(self._harness.scaled(count_max), len(items))
        return Random(self._harness.seed).sample(items, count)

    def _replay(self) -> Iterator[Replay]:
        replay = Replay(self._root)
        for call in self._calls:
            replay.apply(call)
            yield replay

    def _cut(self, cuts: set[int], keep: float | None) -> None:
        """Cut the power after the given calls; the last cut drops all unsynced data."""
        random = Random(self._harness.seed)
        for number, replay in enumerate(self._replay()):
            if number in cuts:
                chance = 0.0 if number == max(cuts) else keep
                disk = replay.files.crashed(random, chance, in_order=True)
                kept = f"{'none' if chance == 0.0 else 'some'} of the unsynced data"
                self._check(replay, disk, kept)

    def _check(self, replay: Replay, disk: SimulatedFiles, kept: str) -> None:
        if (error := self._find_error(replay, disk)) is not None:
            if replay.blind_spot:
                raise replay.cannot_see() from error
            error.add_note(f"the power failed after the steps below, preserving {kept}")
            error.add_note("\n".join([EVIDENCE_TITLE, *self._evidence(replay, disk)]))
            error.add_note("\n".join([STEPS_TITLE, *replay.history, "power failure"]))
            raise error

    def _find_error(self, replay: Replay, disk: SimulatedFiles) -> Exception | None:
        directory = self._harness.new_directory() / "after"
        write_contents(disk.contents(self._root), directory)
        try:
            self._verify(directory, bytes(replay.output))
        except Exception as exc:
            return exc
        shutil.rmtree(directory)
        return None

    def _evidence(self, replay: Replay, disk: SimulatedFiles) -> list[str]:
        """Undo the losses one by one, and describe those that the failure needs."""

        def fails(variant: SimulatedFiles) -> bool:
            with keeping_comparison():
                return self._find_error(replay, variant) is not None

        if fails(replay.files.after_losses([])):
            return [NO_SYNC_MISSING]
        needed = disk.losses(self._root)
        for loss in list(needed):
            others = [other for other in needed if other is not loss]
            if others and fails(replay.files.after_losses(others)):
                needed = others
        is_partial = not fails(replay.files.after_cut(NOTHING))
        return [*(loss.text for loss in needed), PARTIAL_LOSS if is_partial else LOSS]
