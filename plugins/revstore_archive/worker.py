"""A background thread that repeats one step, and backs off while it fails.

``archiver.py`` runs each of its jobs on one. At shutdown it *drains* the worker that
uploads log entries: it asks for a last round of steps, and polls until that has ended.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore.errors import RevstoreError
from revstore.interfaces.plugin_tools import get_logger, native, use_long_pauses
from revstore_archive.buckets import TransientError

LOG = get_logger(__name__)

POLL_S = 0.05
BACKOFF_MAX_S = 5.0
HURRIED_DELAY_MAX_S = 0.2
WARNING_INTERVAL_S = 60.0


class Worker:
    """Calls ``step(is_draining)``, which returns True if it has more to do at once.

    Otherwise, the next call follows after ``POLL_S``, or after a back-off if it raised.
    """

    def __init__(
        self, name: str, step: Callable[[bool], bool], slowness: int = 1
    ) -> None:
        """``slowness`` multiplies the longest back-off, for attempts that cost more."""
        self._name = name
        self._slowness = slowness
        self.step = step
        self._wake = native.Event()
        self._is_hurried = False
        self._is_draining = False
        self._warned_at: float | None = None
        self.is_drained = False
        self.is_closed = False
        self.failures = 0
        """The number of steps that have raised, for the metrics."""
        self.lasting_failures = 0
        """The failures that a prompt retry is unlikely to cure: all but TransientError.

        At shutdown, ``Archiver.drain`` stops waiting for a base backup when this count
        grows in the worker that uploads base backups, or in the one that checks them.
        """

    def start(self) -> None:
        # A request to the bucket cannot be interrupted, and must not delay the exit.
        native.Thread(
            target=self._run, name=f"revstore-{self._name}", daemon=True
        ).start()

    def wake(self) -> None:
        self._wake.set()

    def hurry(self) -> None:
        """Step at once, and wait only briefly after a failure from now on."""
        self._is_hurried = True
        self.wake()

    def drain(self) -> bool:
        """Ask for the last steps; return True once they are done or failed for good.

        It does not block, so call it repeatedly.
        """
        if not self._is_draining:
            self._is_draining = True
            self.wake()
        return self.is_drained

    def close(self) -> None:
        self.is_closed = True
        self.wake()

    def _run(self) -> None:
        use_long_pauses()  # Leave more of the GIL to the thread that serves clients.
        delay_s = POLL_S
        while not self.is_closed:
            self._wake.clear()
            # Read this before the step. If ``drain`` is called during a step, that step
            # may leave work undone, so it must not count as the last.
            is_final = self._is_draining
            try:
                if self.step(is_final):
                    continue
                delay_s = POLL_S
            except BaseException as exc:  # A panic in Rust code is not an Exception.
                self._report(exc)
                if isinstance(exc, TransientError):
                    is_final = False  # Worth a retry, even at shutdown.
                else:
                    self.lasting_failures += 1
                delay_s = min(2 * delay_s, self._slowness * BACKOFF_MAX_S)
                if self._is_hurried:
                    delay_s = min(delay_s, HURRIED_DELAY_MAX_S)
            # A drained worker keeps running. A base backup that is still being uploaded
            # may need more of its steps, for example to resolve a conflict with another
            # member's uploads.
            self.is_drained |= is_final
            self._wake.wait(delay_s)

    def _report(self, exc: BaseException) -> None:
        self.failures += 1
        now, last = native.monotonic(), self._warned_at
        if not self.is_closed and (last is None or now - last >= WARNING_INTERVAL_S):
            self._warned_at = now
            log = LOG.warn if isinstance(exc, RevstoreError) else LOG.exception
            log(f"archiving has failed, and will be retried: {exc}", task=self._name)
