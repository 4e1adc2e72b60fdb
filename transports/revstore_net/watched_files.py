"""Values that are rebuilt when their files change.

Invariants:

1. Files are only touched on a separate thread, so a hung mount never blocks the loop.
2. At most one check is in progress. A caller waits for one that began after it arrived,
   but gives up on a check that is ``CHECK_TIMEOUT_S`` old, and uses the previous value.
3. An unusable source does not hold back the others: the value is built from the last
   valid content of each.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from typing import Any, Generic, TypeVar

from revstore.errors import ConfigError
from revstore.interfaces import tls_files
from revstore.interfaces.plugin_tools import (
    get_logger,
    native,
    run_detached,
    wait_for_files,
)
from revstore_net.sources import Source

_log = get_logger(__name__)

T = TypeVar("T")

CHECK_TIMEOUT_S = 1.0
POLL_INTERVAL_S = 2.0
"""How often a listener checks its files, apart from the check before each handshake."""


class WatchedFiles(Generic[T]):
    """The result of ``build``, which uses the sources' values and raises ConfigError."""

    def __init__(
        self, sources: Sequence[Source[Any] | None], build: Callable[[], T]
    ) -> None:
        """Build the first value, with a timeout. Raises: ConfigError."""
        self._sources = [source for source in sources if source is not None]
        self._build = build
        self._check: Future[None] | None = None
        self._starting = native.Lock()
        """Guards the start of a check, which grpcio's threads request too."""
        self._started_at = 0.0
        self._is_overdue = False
        self._build_error = ""
        self._built_from: object = self._inputs()
        try:
            self.value = wait_for_files(build)
        except OSError as error:
            raise ConfigError(f"cannot set up TLS: {error}") from error

    async def refresh(self) -> None:
        """Reload the files if they have changed (invariant 2)."""
        if not self._sources:
            return
        for check, timeout_s in self._checks_to_await():
            await asyncio.wait([asyncio.wrap_future(check)], timeout=timeout_s)

    def refresh_blocking(self) -> None:
        """Like ``refresh``, for threads without an event loop."""
        for check, timeout_s in self._checks_to_await():
            wait([check], timeout_s)

    def refresh_soon(self) -> None:
        """Start a check without waiting for it, unless there was one just now."""
        if native.monotonic() - self._started_at > CHECK_TIMEOUT_S:
            check, timeout_s = self._start_check()
            if timeout_s <= 0:
                self._report_overdue(check)

    def invalidate(self) -> None:
        """Make the next check build a new value, even if the files have not changed."""
        self._built_from = None

    def statuses(self) -> Iterator[tls_files.TlsFileStatus]:
        """Yield the state of each source, without touching any file."""
        is_stuck = self._is_overdue or bool(self._build_error)
        for source in self._sources:
            yield tls_files.TlsFileStatus(
                str(source.paths[0]),
                is_failing=is_stuck or bool(source.error),
                expires_at=source.value.expires_at,
            )

    def _checks_to_await(self) -> Iterator[tuple[Future[None], float]]:
        """Yield each check that a new caller must wait for, and its timeout."""
        # A check in progress may have read a file just before that was replaced.
        # Without the lock, one that another thread is starting would be missed.
        with self._starting:
            is_in_progress = self._check is not None and not self._check.done()
        for _ in range(2 if is_in_progress else 1):
            check, timeout_s = self._start_check()
            if timeout_s > 0:
                yield check, timeout_s
            self._report_overdue(check)

    def _start_check(self) -> tuple[Future[None], float]:
        """Return the current check, and the time that is left to wait for it."""
        with self._starting:
            if self._check is None or self._check.done():
                self._started_at, self._is_overdue = native.monotonic(), False
                self._check = run_detached(self._reload, "files")
            return self._check, self._started_at + CHECK_TIMEOUT_S - native.monotonic()

    def _report_overdue(self, check: Future[None]) -> None:
        if not check.done() and not self._is_overdue:
            self._is_overdue = True
            _log.warn(
                "timed out checking the TLS files; keeping the current ones",
                files=[source.paths[0] for source in self._sources],
            )

    def _reload(self) -> None:
        for source in self._sources:
            source.reload()
        inputs = self._inputs()
        if inputs == self._built_from:
            return
        try:
            self.value = self._build()
        except ConfigError as error:
            if str(error) != self._build_error:
                _log.error("cannot apply the reloaded TLS files", error=str(error))
            self._built_from, self._build_error = None, str(error)
            return
        self._built_from, self._build_error = inputs, ""

    def _inputs(self) -> list[object]:
        return [source.value for source in self._sources]


class Poller:
    """Checks a listener's files and reports their state, even if no one connects."""

    def __init__(self, watched: Sequence[WatchedFiles[Any]]) -> None:
        self._watched = watched
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)
        tls_files.reporters.add(self._statuses)

    def close(self) -> None:
        """Stop checking and reporting."""
        self._timer.cancel()
        tls_files.reporters.discard(self._statuses)

    def _poll(self) -> None:
        self._timer = self._loop.call_later(POLL_INTERVAL_S, self._poll)
        for files in self._watched:
            files.refresh_soon()

    def _statuses(self) -> Iterator[tls_files.TlsFileStatus]:
        for files in self._watched:
            yield from files.statuses()
