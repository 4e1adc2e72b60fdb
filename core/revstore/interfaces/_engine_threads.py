"""Threads for drivers whose handles may be used only where they were created.

These are daemon threads, which keep running until the exit handlers have closed every
store. A ``ThreadPoolExecutor`` stops as soon as the main thread ends.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from revstore.common import native
from revstore.errors import StorageError

T = TypeVar("T")

IDLE_THREADS_MAX = 4


class Caller:
    """Makes each call on the calling thread."""

    def call(self, work: Callable[..., T], *args: Any) -> T:
        """Return the result of ``work(*args)``. Raises: what that raises."""
        return work(*args)

    def stop(self) -> None:
        """Finish the calls so far, and free the thread if there is one."""


class OwnerThread(Caller):
    """Makes all calls on a thread of its own, in order."""

    def __init__(self, name: str) -> None:
        self._jobs = native.SimpleQueue[Callable[[], None] | None]()
        self._stop_lock = native.Lock()
        self._is_stopped = False
        self._ident = 0
        self._thread = native.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def post(self, job: Callable[[], None]) -> None:
        """Queue a job, which must not raise. Raises StorageError after ``stop``."""
        with self._stop_lock:
            if self._is_stopped:
                raise StorageError("the engine is closed")
            self._jobs.put(job)

    def call(self, work: Callable[..., T], *args: Any) -> T:
        if native.get_ident() == self._ident:
            return work(*args)
        results: list[T] = []
        errors: list[BaseException] = []
        done = native.Lock()
        done.acquire()

        def job() -> None:
            try:
                results.append(work(*args))
            except BaseException as exc:
                errors.append(exc)
            done.release()

        self.post(job)
        done.acquire()
        if errors:
            raise errors.pop()
        return results[0]

    def stop(self) -> None:
        with self._stop_lock:
            self._is_stopped = True
            self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        self._ident = native.get_ident()
        while (job := self._jobs.get()) is not None:
            job()
            del job  # It may hold a large batch.
        self._ident = 0  # A later thread may get the same number.


class ViewThreads:
    """Lends each open view a thread, since many engines allow only one view on each."""

    def __init__(self, is_needed: bool) -> None:
        self.is_needed = is_needed
        self._idle: list[Caller] = []

    def take(self) -> Caller:
        try:
            return self._idle.pop()
        except IndexError:
            return OwnerThread("revstore-view") if self.is_needed else Caller()

    def give_back(self, thread: Caller) -> None:
        if len(self._idle) < IDLE_THREADS_MAX:
            self._idle.append(thread)
        else:
            thread.stop()

    def stop(self) -> None:
        """End the threads, which must all have been given back."""
        while self._idle:
            self._idle.pop().stop()
