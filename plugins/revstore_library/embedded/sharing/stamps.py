"""The shared memory in which an owner shows which keys have changed.

A key's hash selects a *slot*, whose *stamp* is the revision of the last change to any of
its keys. A file in memory holds the stamps, and then the owner's *signature*.

Invariants:

1. A stamp changes after its write is applied, and before any process can see the write.
2. A stamp never returns to an earlier value.
3. The data directory's lock file has the same signature. Whatever opens the store next
   erases that first, in every release, so no write passes signed stamps by.
4. The file is never shortened or reused, since other processes have mapped it.
"""

from __future__ import annotations

import mmap
import os
from array import array
from contextlib import ExitStack, suppress
from itertools import islice
from typing import BinaryIO, Final
from zlib import crc32

from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing.memory_handout import Handout, open_memory_file
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup.datadir import LOCK

SLOTS = 16_384
STAMP_TYPE: Final = "q"
STAMPS_BYTES = SLOTS * array(STAMP_TYPE).itemsize
WITHDRAWN = -1
"""Every slot's stamp once the owner has stopped publishing."""
PID_PADDING = b" " * 20
"""Keeps the signature out of the pid that a LockedError reads from the lock file."""


def find_slot(key: bytes) -> int:
    # Python's own hash differs between processes.
    return crc32(key) % SLOTS


class StampWriter:
    """Publishes an owner's changes until ``withdraw``. Runs on the store's thread."""

    def __init__(self, replica: Replica, files: SharedFiles) -> None:
        """Raises: OSError."""
        self._replica = replica
        self.revision = replica.store.revision
        """All changes up to this one have been published."""
        with ExitStack() as on_error:
            self._file = on_error.enter_context(open_memory_file(files.folder))
            # If the file is on a full disk after all, a store into a hole would fault.
            self._file.write(bytes(STAMPS_BYTES) + _sign_lock_file(files))
            self._file.flush()
            self._stamps = _map_stamps(self._file.fileno(), mmap.ACCESS_WRITE)
            self._handout = Handout(files.stamps, self._file)
            on_error.pop_all()
        replica.events.entries_applied.add(self._publish)

    def _publish(self) -> None:
        revision = self._replica.store.revision
        if revision != self.revision:
            self._stamp_changes(self.revision, revision)
            self.revision = revision

    def _stamp_changes(self, published: int, revision: int) -> None:
        store = self._replica.store
        oldest = revision + 1
        for event in islice(reversed(store.layers.active.events), SLOTS):
            if event.revision <= published:
                return
            self._stamps[find_slot(event.key)] = revision
            oldest = event.revision
        # The loop has not met an earlier change, so it may have missed some.
        if oldest > published + 1 or len(store.layers.active.events) > SLOTS:
            self._stamp_all(revision)

    def _stamp_all(self, stamp: int) -> None:
        self._stamps[:] = array(STAMP_TYPE, [stamp]) * SLOTS

    def withdraw(self) -> None:
        """Outdate all copies, and stop publishing."""
        self._replica.events.entries_applied.discard(self._publish)
        self._stamp_all(WITHDRAWN)
        self._stamps.release()
        self._handout.close()
        self._file.close()


class StampReader:
    """One owner's stamps. Any thread may read them, even after ``close``."""

    def __init__(self, file: BinaryIO, files: SharedFiles) -> None:
        """``file`` is from the owner, and may be closed afterwards. Raises: OSError."""
        handle = file.fileno()
        # All processes share the file's position, so it is not used.
        signature_bytes = os.fstat(handle).st_size - STAMPS_BYTES
        self._signature = os.pread(handle, signature_bytes, STAMPS_BYTES)
        self.stamps = _map_stamps(handle, mmap.ACCESS_READ)
        self._lock_path = files.directory / LOCK
        self._lock_file = os.open(self._lock_path, os.O_RDONLY)

    def is_signed(self) -> bool:
        """Return False if another process may have changed the store (invariant 3)."""
        signature = self._signature
        try:
            return os.pread(self._lock_file, len(signature), 0) == signature
        except OSError as error:
            if error.errno is None:
                raise  # It comes from a signal handler.
            return False

    def is_current(self) -> bool:
        """Return False once these stamps are of no further use."""
        # By its path, because someone may have deleted a dead owner's lock file.
        with suppress(OSError):
            is_signed = self._lock_path.read_bytes() == self._signature
            return is_signed and self.stamps[0] != WITHDRAWN
        return False

    def close(self) -> None:
        """Idempotent. The mapping ends with its last reference."""
        handle, self._lock_file = self._lock_file, -1
        if handle >= 0:
            os.close(handle)


def _sign_lock_file(files: SharedFiles) -> bytes:
    """Return the file's new content. A pid is not enough, since containers reuse them."""
    with (files.directory / LOCK).open("r+b") as file:
        pid = file.read()
        suffix = PID_PADDING + os.urandom(16).hex().encode() + b"."
        file.write(suffix)
    return pid + suffix


def _map_stamps(handle: int, access: int) -> memoryview:
    return memoryview(mmap.mmap(handle, STAMPS_BYTES, access=access)).cast(STAMP_TYPE)
