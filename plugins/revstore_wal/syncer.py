"""The three calls that make a batch durable: write, sync, and update the witness.

In Python, the log's thread needs the GIL before each call, while the loop holds it to
apply the previous batch. The kernel makes all three as soon as the thread wakes.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, cast

from revstore.interfaces.plugin_tools import Kernel, native
from revstore_wal.files import Files, OsFiles

if TYPE_CHECKING:
    from revstore_wal import syncer_kernel


_KERNEL: Kernel[syncer_kernel.Code] = Kernel("revstore_wal", "syncer")


class Syncer:
    """Holds one posted write, and lets the log's thread sleep until there is work.

    One thread at a time may post or finish, and only one thread may wait.

    Kernel: ``syncer_kernel.Syncer`` (tests/system/kernels/compare_records.py).
    """

    writes_on_wake = False
    """True if ``wait`` performs a posted write, so that posting early saves time."""

    def __init__(self, files: Files) -> None:
        self._files = files
        self._write: tuple[int, bytes, int, int, bytes] | None = None
        self._wake_lock = native.Lock()
        self._wake_lock.acquire()

    def post(
        self, handle: int, data: bytes, offset: int, witness_handle: int, witness: bytes
    ) -> None:
        """Store a write, which may begin at any time before ``finish`` returns."""
        self._write = handle, data, offset, witness_handle, witness

    def finish(self) -> float:
        """Complete the posted write; return how long its sync took. Raises: OSError."""
        assert self._write is not None
        (handle, data, offset, witness_handle, witness), self._write = self._write, None
        self._files.pwrite(handle, data, offset)
        started_at = native.perf_counter()
        self._files.fdatasync(handle)
        sync_s = native.perf_counter() - started_at
        self._files.pwrite(witness_handle, witness, 0)
        return sync_s

    def wake(self) -> None:
        """End the current or the next ``wait``."""
        if self._wake_lock.locked():
            self._wake_lock.release()

    def wait(self) -> None:
        self._wake_lock.acquire()


def make_syncer(files: Files, *, threaded: bool) -> Syncer:
    """Return the kernel's syncer if a thread writes real files on Linux."""
    is_linux = sys.platform == "linux" and hasattr(os, "fdatasync")
    if (
        _KERNEL.code is None
        or type(files) is not OsFiles
        or not (threaded and is_linux)
    ):
        return Syncer(files)
    # It has the same methods, but a compiled class cannot inherit them.
    return cast(Syncer, _KERNEL.code.Syncer())
