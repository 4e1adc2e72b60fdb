"""Creates a backup file. A client imports this, and so none of the member's state."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import StorageError
from revstore_member.replica.storage.snapshot_inbox import FileSpool


def new_snapshot(path: AnyPath) -> FileSpool:
    """Create a temporary file that atomically replaces ``path`` on ``commit``.

    Only the owner can read it, because it contains password hashes.

    Raises:
        StorageError: the file cannot be created.
    """
    path = absolute_path(path)
    try:
        handle, partial = tempfile.mkstemp(".part", f"{path.name}.", path.parent)
        os.close(handle)
    except OSError as exc:
        raise StorageError(f"the snapshot {path} cannot be written: {exc}") from exc
    return FileSpool(Path(partial), path)
