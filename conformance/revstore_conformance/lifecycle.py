"""Opening and closing under bad conditions, shared by the backend and WAL checks."""

from __future__ import annotations

import gc
import os
import resource
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Protocol, TypeVar

from revstore.errors import LockedError, StorageError
from revstore_conformance.failures import ClauseError, NotRun, expect_error
from revstore_conformance.resources import no_leaks

DECOYS = 64
FAILED_OPENS = 5
SPARE_DESCRIPTORS_MAX = 100


class Closable(Protocol):
    def close(self) -> None: ...


T = TypeVar("T", bound=Closable)


def close_again(closed: Closable) -> None:
    """Repeat ``close`` after other files have taken over the freed descriptors."""
    with ExitStack() as stack:
        decoys = [stack.enter_context(TemporaryFile()) for _ in range(DECOYS)]
        closed.close()
        for decoy in decoys:
            try:
                os.fstat(decoy.fileno())
            except OSError:
                with suppress(OSError):
                    stack.close()
                raise ClauseError("a second close closed an unrelated file") from None


def close_after_successor_opens(open_plugin: Callable[[], Closable]) -> None:
    """Repeat ``close`` while a newer instance holds the directory's lock."""
    first = open_plugin()
    first.close()
    with closing(open_plugin()):
        first.close()
        expect_error(LockedError, open_plugin, "open after the previous owner's close")


def fail_to_open(open_plugin: Callable[[], object], kind: type[Exception]) -> None:
    """Check that opening raises ``kind`` without leaking descriptors or threads."""
    expect_error(kind, open_plugin, "open")
    with no_leaks(f"{FAILED_OPENS} failed opens", FAILED_OPENS):
        for _ in range(FAILED_OPENS):
            expect_error(kind, open_plugin, "open")
        gc.collect()


def open_without_descriptors(
    template: Path, open_at: Callable[[Path], T], verify: Callable[[T], None]
) -> None:
    """Open with room for 0, 1, 2... more descriptors, so that each file fails in turn.

    ``verify`` checks the data after each attempt. This affects the whole process.
    """
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    for spare in range(SPARE_DESCRIPTORS_MAX):
        path, plugin = shutil.copytree(template, template.with_name(str(spare))), None
        gc.collect()
        os.close(lowest_free := os.dup(1))
        resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free + spare, limits[1]))
        with suppress(
            Exception
        ):  # revstore translates any error that a factory raises.
            plugin = open_at(path)
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        if plugin is not None:
            with suppress(StorageError), closing(plugin):
                verify(plugin)
        # A failed open may keep its lock until the process ends, so verify a copy.
        with closing(
            open_at(shutil.copytree(path, path.with_suffix(".after")))
        ) as copy:
            verify(copy)
        if plugin is not None:
            return
    raise NotRun(f"opening takes more than {SPARE_DESCRIPTORS_MAX} descriptors")
