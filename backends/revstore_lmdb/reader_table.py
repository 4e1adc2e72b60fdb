"""Gives LMDB a lock file that is in memory, and has no name once it is mapped.

LMDB maps that file for writing, and each transaction stores into it. On a full disk,
such a store ends the process with SIGBUS if the page needs a new block. On btrfs, that
is so after every writeback, however the file was allocated.

No other process may use the table. Without a name, it cannot be overwritten or
truncated while it is mapped.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from revstore.interfaces.plugin_tools import reserve
from revstore_lmdb.directory import DATA_FILE

TABLE_FILE = f"{DATA_FILE}-lock"
"""LMDB's name for it, if the environment's path is that of the data file."""
DIRECTORY_TABLE_FILE = "lock.mdb"
"""Its name if the path is the directory's. LMDB's tools and old stores leave one."""
_READER_BYTES = 64
_HEADER_READERS = 2
"""The table's header takes as much room as this many readers."""


@contextmanager
def reader_table(directory: Path, readers: int) -> Iterator[None]:
    """Provide the lock file while an environment is opened. Raises: OSError."""
    (directory / DIRECTORY_TABLE_FILE).unlink(missing_ok=True)
    path = directory / TABLE_FILE
    path.unlink(missing_ok=True)  # A crash can leave a link, which may lead anywhere.
    with ExitStack() as cleanup:
        cleanup.callback(path.unlink, missing_ok=True)
        if not _link_to_memory(path, cleanup):
            path.unlink(missing_ok=True)
            # LMDB would create a sparse file, which faults on any full file system.
            with path.open("xb") as file:
                reserve(file.fileno(), _READER_BYTES * (_HEADER_READERS + readers))
        yield


def _link_to_memory(path: Path, cleanup: ExitStack) -> bool:
    """Return False if that takes what this system lacks: memfd, /proc or links."""
    if not hasattr(os, "memfd_create"):
        return False
    try:
        handle = os.memfd_create("revstore-readers")
        cleanup.callback(os.close, handle)
        # The link goes first, or it would lead to whichever file gets that number next.
        cleanup.callback(path.unlink, missing_ok=True)
        # With our pid instead of "self", the link means nothing to a later process.
        path.symlink_to(f"{os.path.realpath('/proc/self/fd')}/{handle}")
        with path.open("r+b") as file:
            return os.path.sameopenfile(file.fileno(), handle)
    except OSError as exc:
        if exc.errno in (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE):
            raise
        return False
