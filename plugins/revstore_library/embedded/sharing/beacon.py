"""A locked file that shows other processes that this one is alive.

They test it with a shared lock, and may be suspended while they hold that. So a beacon
is always a new file, which is locked before it gets its name.
"""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path

from revstore.common.fork import guard_forks, no_fork
from revstore.common.platform import try_lock, unlock


class Beacon:
    """``is_locked(path)`` is true until ``close``, or until this process ends.

    No data depends on a beacon, so a failure to create it is ignored.
    """

    _handle = -1

    def __init__(self, path: Path) -> None:
        guard_forks(self)
        with suppress(OSError):
            with no_fork:
                self._handle, draft = tempfile.mkstemp(dir=path.parent)
            try_lock(self._handle)
            Path(draft).rename(path)

    def close(self) -> None:
        """Idempotent."""
        # ``pop`` is atomic, so only one thread closes the descriptor.
        if (handle := vars(self).pop("_handle", -1)) >= 0:
            with suppress(OSError):
                unlock(handle)  # A child that C code has forked may have the file open.
            os.close(handle)

    def after_fork_in_child(self) -> None:
        """Close the inherited file; the parent keeps the lock."""
        if (handle := vars(self).pop("_handle", -1)) >= 0:
            os.close(handle)
