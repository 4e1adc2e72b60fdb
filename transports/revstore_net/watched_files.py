"""Values that are reloaded when their files change.

Invariants:

1. Files are only touched on a separate thread, so a hung mount never blocks the loop.
2. At most one check is in progress. Callers wait until it is ``CHECK_TIMEOUT_S`` old,
   and then use the previous value.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Generic, TypeVar

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import (
    get_logger,
    native,
    run_detached,
    wait_for_files,
)

_log = get_logger(__name__)

T = TypeVar("T")

CHECK_TIMEOUT_S = 1.0


class WatchedFiles(Generic[T]):
    """The result of ``load``, which reads ``paths`` and raises ConfigError."""

    def __init__(self, what: str, paths: Sequence[str], load: Callable[[], T]) -> None:
        """Load the files, with a timeout. Raises: ConfigError."""
        self._what = what
        self._paths = paths
        self._load = load
        self._check: Future[None] | None = None
        self._started_at = 0.0
        self._is_overdue = False
        self.error = ""
        """The reason the current files are unusable; ``value`` is then outdated."""
        try:
            self._stamp, self.value = wait_for_files(lambda: (self._stat(), load()))
        except OSError as error:
            names = " and ".join(map(repr, paths))
            reason = error.strerror or error
            raise ConfigError(f"cannot read the {what} {names}: {reason}") from error

    async def refresh(self) -> None:
        """Reload the files if they have changed (invariant 2)."""
        if not self._paths:
            return
        check, timeout_s = self._start_check()
        if timeout_s > 0:
            await asyncio.wait([asyncio.wrap_future(check)], timeout=timeout_s)
        self._report_overdue(check)

    def refresh_blocking(self) -> None:
        """Like ``refresh``, for threads without an event loop."""
        check, timeout_s = self._start_check()
        wait([check], max(timeout_s, 0))
        self._report_overdue(check)

    def invalidate(self) -> None:
        """Make the next check load the files, even if they have not changed."""
        self._stamp = object()

    def refresh_soon(self) -> None:
        """Start a check without waiting for it, unless there was one just now."""
        if native.monotonic() - self._started_at > CHECK_TIMEOUT_S:
            self._start_check()

    def _start_check(self) -> tuple[Future[None], float]:
        """Return the current check, and the time that is left to wait for it."""
        if self._check is None or self._check.done():
            self._started_at, self._is_overdue = native.monotonic(), False
            self._check = run_detached(self._reload, "files")
        return self._check, self._started_at + CHECK_TIMEOUT_S - native.monotonic()

    def _report_overdue(self, check: Future[None]) -> None:
        if not check.done() and not self._is_overdue:
            self._is_overdue = True
            _log.warn(
                f"timed out checking the {self._what}; keeping the current one",
                file=self._paths[0],
            )

    def _reload(self) -> None:
        stamp = self._stat()
        is_changed, self._stamp = stamp != self._stamp, stamp
        # Try again after a failure, which may have been temporary.
        if not is_changed and not self.error:
            return
        try:
            self.value, self.error = self._load(), ""
        except ConfigError as error:
            self.error = str(error)
            if is_changed:
                _log.error(f"cannot reload the {self._what}", error=self.error)
        else:
            _log.info(f"reloaded the {self._what}", file=self._paths[0])

    def _stat(self) -> object:
        try:
            stats = [os.stat(path) for path in self._paths]
        except OSError:
            return None
        return [(s.st_mtime_ns, s.st_ctime_ns, s.st_size, s.st_ino) for s in stats]
