"""Runs system calls that can hang, such as a name lookup or a read from a dead mount.

Such a call cannot be interrupted. It therefore gets a daemon thread of its own: it uses
up no pool, callers can stop waiting for it, and it does not keep the process alive.
"""

from __future__ import annotations

import errno
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import TypeVar

from revstore.common import native

T = TypeVar("T")

FILE_TIMEOUT_S = 10.0
"""How long startup waits for a certificate or key file."""


class NativeFuture(Future[T]):
    """A future that native threads can wait for, even under gevent."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = threading.Condition(native.RLock())
        self._finished = finished = native.Event()
        self.add_done_callback(lambda _: finished.set())

    def wait_done(self, timeout_s: float | None) -> bool:
        """Return False on timeout."""
        return self._finished.wait(timeout_s)

    def result(self, timeout: float | None = None) -> T:
        if not self.done() and not self.wait_done(timeout):
            raise TimeoutError
        return super().result()


def run_detached(work: Callable[[], T], name: str) -> Future[T]:
    """Start ``work`` on a new thread. The future cannot be cancelled."""
    return _start(work, name)


def _start(work: Callable[[], T], name: str) -> NativeFuture[T]:
    future: NativeFuture[T] = NativeFuture()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:  # A panic in a library is no Exception.
            future.set_exception(error)

    try:
        native.Thread(target=run, name=f"revstore-{name}", daemon=True).start()
    except RuntimeError as error:
        future.set_exception(OSError(errno.EAGAIN, str(error)))
    return future


def wait_for_files(work: Callable[[], T]) -> T:
    """Return the result of ``work``, which reads files. Raises: TimeoutError."""
    future = _start(work, "files")
    if not future.wait_done(FILE_TIMEOUT_S):
        reason = f"no response from the file system within {FILE_TIMEOUT_S:g} s"
        raise TimeoutError(errno.ETIMEDOUT, reason)
    return future.result()


def read_file(path: str) -> bytes:
    """Read a small file, with a timeout. Raises: OSError."""
    return wait_for_files(Path(path).read_bytes)
