"""Power failures for plugins of any kind, based on the system calls of a child process.

The system calls are replayed on a simulated disk, which drops a random part of the
unsynced data. The plugin needs no special support.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random

from revstore_conformance.explain import STEPS_TITLE
from revstore_conformance.harness import PluginUnderTest
from revstore_conformance.simulated_disk import (
    EVERYTHING,
    ONLY_NAMES,
    SURVIVALS,
    write_contents,
)
from revstore_conformance.system_calls import (
    END_OF_PROCESS,
    Call,
    Replay,
    parse_trace,
    record,
    sync_boundaries,
    syncs_after_output,
)

CUTS_MAX = 40
"""Maximum number of power failures per run, spread over all syncs."""

FAILED_SYNCS = 2
"""Number of runs in which a sync fails, each time a different one."""
CUTS_AFTER_FAILURE = 4


def cut_power(
    harness: PluginUnderTest,
    check: Callable[[Path, bytes], None],
    command: str,
    *arguments: str,
) -> None:
    """Run a command in a child process, and cut the power at many points.

    ``check`` is called with the child's directory after each power failure, and the
    output that the child had written before.

    Raises:
        NotRun: system calls cannot be recorded on this system.
        AssertionError: from ``check``, with a note that describes the power failure.
    """
    random = Random(harness.seed)
    recording = _Recording(harness, command, *arguments)
    cuts = sync_boundaries(recording.calls)
    chosen = {cuts[-1], *random.sample(cuts, min(harness.amount(CUTS_MAX), len(cuts)))}
    recording.cut(chosen, None, check)


def fail_syncs(
    harness: PluginUnderTest,
    check: Callable[[Path, bytes], None],
    command: str,
    *arguments: str,
) -> None:
    """Run a command in a child process in which one sync fails, then cut the power.

    As on Linux, the data of the failed sync is lost, and the next sync succeeds without
    it. ``check`` is called as by ``cut_power``.

    Raises:
        NotRun: system calls cannot be recorded on this system.
        AssertionError: from ``check``, with a note that names the sync.
    """
    random = Random(harness.seed)
    syncs = syncs_after_output(_Recording(harness, command, *arguments).calls)
    assert syncs, "the plugin has not synced anything"
    for name, number in random.sample(
        syncs, min(harness.amount(FAILED_SYNCS), len(syncs))
    ):
        fault = f"{name}:error=EIO:when={number}"
        recording = _Recording(harness, command, *arguments, fault=fault)
        calls = recording.calls
        failed = [position for position, call in enumerate(calls) if call.result < 0]
        cuts = [p for p in sync_boundaries(calls) if failed and p > failed[0]]
        recording.cut({*cuts[:CUTS_AFTER_FAILURE], len(calls) - 1}, 0.0, check)


def cut_power_everywhere(
    harness: PluginUnderTest,
    check: Callable[[Path, bytes], None],
    command: str,
    *arguments: str,
) -> None:
    """Run a short command in a child process, and test all power failures.

    That is, all combinations of a call that changes the disk or writes output, and a
    member of ``SURVIVALS``. Nothing is random. Arguments and exceptions: as
    ``cut_power``.
    """
    _Recording(harness, command, *arguments).cut_everywhere(check)


def cut_power_between_files(
    harness: PluginUnderTest,
    check: Callable[[Path, bytes], None],
    command: str,
    *arguments: str,
) -> None:
    """Run a command in a child process, and cut the power while two files are unsynced.

    Each time, one file loses its unsynced data and the others keep theirs, because file
    systems write files in any order. Arguments and exceptions: as ``cut_power``.
    """
    _Recording(harness, command, *arguments).cut_between_files(check)


def cut_power_after_kill(
    harness: PluginUnderTest,
    check: Callable[[Path, bytes], None],
    command: str,
    next_command: str,
) -> None:
    """Kill a child during a sync, run another one on its files, then cut the power.

    The second child finds all data of the first one, synced or not. Arguments
    and exceptions: as ``cut_power``.
    """
    for name, number in syncs_after_output(_Recording(harness, command).calls):
        fault = f"{name}:signal=KILL:when={number}"
        recording = _Recording(harness, command, fault=fault)
        recording.add(next_command)
        recording.cut({len(recording.calls) - 1}, 0.0, check)


class _Recording:
    """The system calls of child processes in a new directory."""

    def __init__(
        self, harness: PluginUnderTest, command: str, *arguments: str, fault: str = ""
    ) -> None:
        self._harness = harness
        self._root = harness.directory().resolve()
        self.calls: list[Call] = []
        self.add(command, *arguments, fault=fault)

    def add(self, command: str, *arguments: str, fault: str = "") -> None:
        """Run a child process and add its calls. Raises: as ``record``."""
        trace = self._root.with_suffix(".trace")
        child = self._harness.child_command(command, self._root, *arguments)
        record(child, trace, fault)
        self.calls += [*parse_trace(trace), END_OF_PROCESS]

    def cut(
        self, cuts: set[int], keep: float | None, check: Callable[[Path, bytes], None]
    ) -> None:
        """Simulate a power failure after each of some calls.

        ``keep`` is that of ``SimulatedFiles.crash``. The last failure drops everything
        that was not synced.
        """
        random = Random(self._harness.seed)
        replay = Replay(self._root)
        for number, call in enumerate(self.calls):
            replay.apply(call)
            if number in cuts:
                kept = 0.0 if number == max(cuts) else keep
                after = replay.files.crashed(random, kept, in_order=True)
                part = "nothing" if kept == 0.0 else "a random part"
                after_cut = after.contents(self._root)
                self._check(replay, after_cut, check, f"{part} of the unsynced data")

    def cut_everywhere(self, check: Callable[[Path, bytes], None]) -> None:
        """Simulate all power failures; equal results are checked once."""
        replay = Replay(self._root)
        seen = set[int]()
        for call in self.calls:
            replay.apply(call)
            for survival in SURVIVALS:
                after_cut = replay.files.after_cut(survival).contents(self._root)
                state = hash((bytes(replay.output), *sorted(after_cut.items())))
                if state not in seen:
                    seen.add(state)
                    self._check(replay, after_cut, check, survival.text)

    def cut_between_files(self, check: Callable[[Path, bytes], None]) -> None:
        """Simulate power failures after which a single file lacks its unsynced data.

        Each set of files with unsynced data is tested once.
        """
        replay = Replay(self._root)
        seen = set[tuple[str, ...]]()
        for call in self.calls:
            replay.apply(call)
            everything = replay.files.after_cut(EVERYTHING).contents(self._root)
            synced = replay.files.after_cut(ONLY_NAMES).contents(self._root)
            unsynced = tuple(
                name for name, data in everything.items() if data != synced[name]
            )
            if len(unsynced) < 2 or unsynced in seen:
                continue
            seen.add(unsynced)
            for name in unsynced:
                after_cut = everything | {name: synced[name]}
                self._check(
                    replay, after_cut, check, f"everything except for the end of {name}"
                )

    def _check(
        self,
        replay: Replay,
        after_cut: Mapping[str, bytes | None],
        check: Callable[[Path, bytes], None],
        survivors: str,
    ) -> None:
        directory = self._harness.directory() / "after"
        write_contents(after_cut, directory)
        try:
            check(directory, bytes(replay.output))
        except Exception as exc:
            exc.add_note(f"power cut after the steps below; it preserved {survivors}")
            steps = [*replay.history, "power cut"]
            exc.add_note("\n".join([STEPS_TITLE, *steps]))
            raise
        shutil.rmtree(directory)
