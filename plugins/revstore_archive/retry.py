"""Retries requests to a bucket after transient errors, with exponential back-off.

Routine uploads do not need this, because ``worker.py`` repeats a failed step. It is for
long operations that would otherwise start over: a restore, a command, or the upload of
a large backup.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from threading import current_thread, main_thread
from typing import TypeVar

from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive.buckets import Bucket, Stat, TransientError
from revstore_archive.downloads import prefetch

LOG = get_logger(__name__)

T = TypeVar("T")

PATIENCE_S = 300.0
"""The time after which one request is given up."""
FIRST_CONTACT_S = 10.0
"""A shorter limit for a server that has never responded, as after a typo in its URL."""
DELAY_MIN_S, DELAY_MAX_S = 0.2, 10.0
POLL_S = 0.2


def with_retries(
    call: Callable[[], T],
    on_wait: Callable[[TransientError], None],
    is_hurried: Callable[[], bool] = lambda: False,
) -> T:
    """Return the result of ``call``, and repeat it after each TransientError.

    ``on_wait`` is called before each wait, and can raise to give up. A wait ends early
    once ``is_hurried`` returns True. Raises: StorageError.
    """
    started_at, delay_s = native.monotonic(), DELAY_MIN_S
    while True:
        try:
            return call()
        except TransientError as exc:
            if native.monotonic() - started_at >= PATIENCE_S:
                text = f"{exc}; gave up after {PATIENCE_S / 60:.0f} minutes"
                raise TransientError(text, exc.cause, is_response=False) from None
            on_wait(exc)
        left_s = delay_s * random.uniform(0.5, 1)
        while left_s > 0:
            native.sleep(min(left_s, POLL_S))
            left_s = 0 if is_hurried() else left_s - POLL_S
        delay_s = min(2 * delay_s, DELAY_MAX_S)


class RetryingBucket(Bucket):
    """Wraps a bucket, and retries each of its requests."""

    def __init__(self, bucket: Bucket, report: Callable[[str], None]) -> None:
        """``report`` gets the reason for each wait, and "" when the wait is over."""
        self._bucket = bucket
        self._created_at = native.monotonic()
        self._has_responded = False
        self._is_waiting = False
        self._report = report
        self.url, self.is_remote = bucket.url, bucket.is_remote

    def _call(self, call: Callable[[], T]) -> T:
        # A request to the cloud cannot be interrupted. The main thread must stay free
        # to handle Ctrl-C, so it has ``prefetch`` run the request on another thread.
        is_direct = not self.is_remote or current_thread() is not main_thread()
        if is_direct:
            result = with_retries(call, self._on_wait)
        else:
            (result,) = prefetch(lambda each: with_retries(each, self._on_wait), [call])
        self._has_responded = True
        if self._is_waiting:
            self._is_waiting = False
            self._report("")
        return result

    def _on_wait(self, error: TransientError) -> None:
        self._has_responded |= error.is_response
        waited_s = native.monotonic() - self._created_at
        if not self._has_responded and waited_s >= FIRST_CONTACT_S:
            raise error
        self._is_waiting = True
        self._report(f"{error.cause}; trying again")

    def _list(self, call: Callable[[], list[str]]) -> list[str]:
        """List, and list again if the result is empty.

        obstore mistakes any other XML or HTML page, such as a proxy's error, for an
        empty listing.
        """
        return self._call(call) or self._call(call)

    def get(self, name: str) -> bytes | None:
        return self._call(lambda: self._bucket.get(name))

    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        return self._call(lambda: self._bucket.put(name, data, replace=replace))

    def folders(self, folder: str) -> list[str]:
        return self._list(lambda: self._bucket.folders(folder))

    def verified_folders(self) -> list[str]:
        return self._call(self._bucket.verified_folders)

    def objects(self, folder: str, after: str = "") -> list[str]:
        return self._list(lambda: self._bucket.objects(folder, after))

    def stat(self, folder: str, paths: Collection[str]) -> dict[str, Stat]:
        return self._call(lambda: self._bucket.stat(folder, paths))

    def delete(self, folder: str, names: Sequence[str]) -> None:
        self._call(lambda: self._bucket.delete(folder, names))

    def is_absent(self) -> bool:
        return self._bucket.is_absent()


def status_logger(log: Callable[[str], None] = LOG.warn) -> Callable[[str], None]:
    """Return a ``report`` for ``RetryingBucket`` that logs the reason if it changes."""
    last_status = ""

    def report(status: str) -> None:
        nonlocal last_status
        if status and status != last_status:
            log(f"a request to the archive has failed: {status}")
        last_status = status

    return report
