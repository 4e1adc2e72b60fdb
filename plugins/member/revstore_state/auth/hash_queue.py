"""A bounded queue that feeds hashing jobs to a thread one at a time.

Hashing thus takes at most one core, no matter how many clients are logging in.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from revstore import errors
from revstore.errors import ApiError

HASHES_WAITING_MAX = 128
"""About eight seconds of work at the default cost, a bit over the request timeout."""

Work = Callable[[], Any]
OnResult = Callable[[Any], None]
"""Called on the loop with the result or the exception."""
RunHash = Callable[[Work, OnResult], None]


class HashQueue:
    """Runs hashing jobs in FIFO order."""

    def __init__(self, run_in_thread: RunHash) -> None:
        self._run_in_thread = run_in_thread
        self._jobs: deque[tuple[Work, OnResult]] = deque()
        """The running job, followed by the queued jobs."""

    def submit(self, work: Work, done: OnResult) -> None:
        """Queue a job, or raise TOO_MANY_REQUESTS rather than let it time out."""
        if len(self._jobs) > HASHES_WAITING_MAX:
            raise errors.TOO_MANY_REQUESTS.fresh()
        self._jobs.append((work, done))
        if len(self._jobs) == 1:
            self._run_in_thread(work, self._on_result)

    def _on_result(self, result: Any) -> None:
        _, done = self._jobs[0]
        try:
            done(result)
        finally:
            self._jobs.popleft()
            if self._jobs:
                self._run_in_thread(self._jobs[0][0], self._on_result)


def hashing_error(result: object) -> ApiError | None:
    """Return an error that is safe to show the client, or None on success."""
    if isinstance(result, Exception):
        return ApiError(errors.Code.INTERNAL, "revstore: password hashing failed")
    return None
