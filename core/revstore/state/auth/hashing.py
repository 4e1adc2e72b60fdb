"""A queue for password hashing in the worker thread.

Invariants:

1. Only one hash at a time is in the worker thread's queue. So work of the storage
   engine waits for at most one hash, however many clients authenticate.
2. The queue is bounded. If it is full, a request is rejected at once instead of timing
   out.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from revstore import errors
from revstore.errors import ApiError

HASHES_WAITING_MAX = 128
"""About eight seconds of work at the default cost, a bit over the request timeout."""

RunInThread = Callable[[Callable[[], Any], Callable[[Any], None]], None]
"""``run_in_thread(work, done)``; ``done`` gets the result or exception, on the loop."""

Finished = Callable[[Any], None]


class HashQueue:
    """Runs hashing jobs in a thread, in the order of their arrival."""

    def __init__(self, run_in_thread: RunInThread) -> None:
        self._run_in_thread = run_in_thread
        self._waiting: deque[tuple[Callable[[], Any], Finished]] = deque()
        self._busy = False

    def submit(self, work: Callable[[], Any], done: Finished) -> None:
        """Run ``work`` in the thread; ``done`` gets its result or exception.

        Raises:
            ApiError: TOO_MANY_REQUESTS, and ``done`` is never called.
        """
        if len(self._waiting) >= HASHES_WAITING_MAX:
            raise errors.TOO_MANY_REQUESTS.fresh()
        self._waiting.append((work, done))
        if not self._busy:
            self._busy = True
            self._next()

    def _next(self) -> None:
        work, done = self._waiting.popleft()

        def finished(result: Any) -> None:
            try:
                done(result)
            finally:
                if self._waiting:
                    self._next()
                else:
                    self._busy = False

        self._run_in_thread(work, finished)


def failure_of(result: object) -> ApiError | None:
    """Return the error for the client if hashing has failed, else None."""
    if isinstance(result, Exception):
        return ApiError(errors.Code.INTERNAL, "revstore: password hashing failed")
    return None
