"""Shows an owner which clients of ``shared="process"`` live, and which leases they keep.

Each client locks a file of its own, and the kernel unlocks it when the client dies. So a
client needs neither its GIL nor a connection to count as alive.

Invariants:

1. A file appears in ``SharedFiles.clients`` only once it is locked. Anybody may therefore
   delete one that is not.
2. Its name starts with the client's ``INSTALLATION``.
3. It is an array of lease IDs, in which 0 is a free slot.
"""

from __future__ import annotations

import os
import struct
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO

from revstore.common.fork import guard_forks, no_fork
from revstore.common.platform import try_lock, unlock
from revstore.version import __version__
from revstore_library.client.shared_files import SharedFiles

LEASE_ID = struct.Struct("q")
INSTALLATION = f"{__version__}-{zlib.crc32(os.fsencode(os.path.realpath(__file__))):x}"
"""The release and its location. A deployment may delete the previous one's files."""


class ClientFile:
    """This client's file. Any thread may use it, also in a destructor, so it has no lock."""

    _handle = -1

    def __init__(self, files: SharedFiles) -> None:
        """Raises: OSError."""
        self._slots: dict[int, int] = {}
        """The offset of each kept lease."""
        self._free_slots: list[int] = []
        self._new_slots = count(0, LEASE_ID.size)
        files.clients.mkdir(exist_ok=True)
        with no_fork:
            self._handle, draft = tempfile.mkstemp(
                prefix=f"{INSTALLATION}-", dir=files.folder
            )
            guard_forks(self)
        self._path = files.clients / Path(draft).name
        try_lock(self._handle)
        Path(draft).rename(self._path)

    def keep(self, lease_id: int) -> None:
        """Have the owner renew a lease until ``release``."""
        if lease_id in self._slots:
            return
        try:
            slot = self._free_slots.pop()
        except IndexError:
            slot = next(self._new_slots)
        self._slots[lease_id] = slot
        self._write(slot, lease_id)

    def release(self, lease_id: int) -> None:
        if (slot := self._slots.pop(lease_id, None)) is not None:
            self._write(slot, 0)
            self._free_slots.append(slot)

    def _write(self, slot: int, lease_id: int) -> None:
        # On a full disk, the client's own renewals have to do.
        with suppress(OSError):
            os.pwrite(self._handle, LEASE_ID.pack(lease_id), slot)

    def leave(self) -> None:
        """Stop counting as a client.

        The descriptor stays open until this object is dropped. Otherwise another thread
        could write a lease into the next file that gets its number.
        """
        with suppress(OSError):
            self._path.unlink()
        with suppress(OSError):
            unlock(self._handle)

    def _close(self) -> None:
        handle, self._handle = self._handle, -1
        if handle >= 0:
            os.close(handle)

    after_fork_in_child = __del__ = _close


def live_clients(files: SharedFiles, installation: str = "") -> Iterator[BinaryIO]:
    """Yield the file of each living client, or of one installation's. Raises: OSError."""
    for path in files.clients.glob(f"{installation}-*" if installation else "*"):
        with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            if try_lock(file.fileno(), shared=True):
                path.unlink()
            else:
                yield file


def kept_leases(files: SharedFiles) -> set[int]:
    """Return the leases that living clients keep. Raises: OSError."""
    lease_ids: set[int] = set()
    for file in live_clients(files):
        lease_ids.update(lease for (lease,) in LEASE_ID.iter_unpack(file.read()))
    return lease_ids - {0}
