"""Injects read errors, without support from the plugin.

strace fails every N-th read of the plugin's files with EIO. The child process uses up
reads on a probe file, which lets it choose the read that fails next. An engine that
maps its files into memory makes few read calls, so little can be injected into it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from revstore.errors import StorageError
from revstore_conformance.failures import ClauseError, NotRun, summarize
from revstore_conformance.harness import PluginUnderTest
from revstore_conformance.system_calls import run_under_strace

Arm = Callable[[], None]
"""Starts the countdown to the read that fails."""
Operations = Mapping[str, Callable[[Any, Arm], None]]
"""Named calls on an open plugin, each of which asserts its own result."""

OPEN = "open"
"""The operation whose trials inject the error while the plugin is being opened."""
PERIODS = (67, 2003)
"""Values of N to try. Opening must succeed with fewer reads than that."""
POSITIONS = (1, 3, 2, 5, 9, 17, 4, 33)
OPEN_POSITIONS_MAX = 40
_PROBE = "probe"
_NEEDS_MORE_READS = "needs-more-reads"
_SUCCEEDED = ".succeeded"


def inject_read_errors(
    harness: PluginUnderTest,
    child: Callable[..., None],
    template: Path,
    operations: Collection[str],
) -> Iterator[tuple[str, Path, bool]]:
    """Run each operation on copies of ``template``, failing another read each time.

    ``child`` must call ``run_trials``. Yields each trial's operation, its directory,
    and whether the operation succeeded.
    """
    harness.require_files()
    opens = 2 * harness.scaled(OPEN_POSITIONS_MAX // 2) if OPEN in operations else 0
    trials = [f"{OPEN}-{n + 1}" for n in range(opens)]
    positions = POSITIONS[: 1 if harness.subject.quick else None]
    trials += [f"{name}-{n}" for name in operations if name != OPEN for n in positions]
    for period in PERIODS:
        root = harness.new_directory().resolve()
        (root / _PROBE).touch()
        for trial in trials:
            shutil.copytree(template, root / trial)
        calls = "read,pread64"
        options = [
            f"--trace={calls}",
            f"--inject={calls}:error=EIO:when={period}+{period}",
        ]
        options += [
            f"--trace-path={path}" for path in root.rglob("*") if path.is_file()
        ]
        command = harness.child_command((child, period), root)
        run_under_strace(
            options,
            command,
            root.with_suffix(".trace"),
            timeout_s=harness.child_timeout_s,
        )
        if not (root / _NEEDS_MORE_READS).exists():
            for trial in trials:
                has_succeeded = (root / trial).with_suffix(_SUCCEEDED).exists()
                yield trial.rpartition("-")[0], root / trial, has_succeeded
            return
    raise NotRun(f"opening a small store takes more than {PERIODS[-1]} reads")


def run_trials(
    root: Path, period: int, open_at: Callable[[Path], Any], operations: Operations
) -> None:
    """In the child process, check that each operation is correct or raises."""
    probe = os.open(root / _PROBE, os.O_RDONLY)

    def fail_read(position: int) -> None:
        for read in (partial(os.read, probe, 1), partial(os.pread, probe, 1, 0)):
            with suppress(OSError):
                for _ in range(period):
                    read()
            for _ in range(period - position):
                read()

    for directory in sorted(path for path in root.iterdir() if path.is_dir()):
        name, _, position = directory.name.rpartition("-")
        fail_read(int(position) if name == OPEN else period)
        try:
            plugin = open_at(directory)
        except Exception:  # revstore translates any error that a factory raises.
            if name == OPEN:
                continue
            (root / _NEEDS_MORE_READS).touch()
            return
        try:
            with suppress(StorageError), closing(plugin):
                # The second attempt finds an error that was cached as a result.
                for failing in (period if name == OPEN else int(position), period):
                    with suppress(StorageError):
                        operations[name](plugin, partial(fail_read, failing))
                        directory.with_suffix(_SUCCEEDED).touch()
        except Exception as exc:
            found = f"when read {position} of {name!r} failed: {summarize(exc)}"
            raise ClauseError(found, "the correct result, or StorageError") from exc
