"""Lets a forked child open a file that its parent had open at the fork.

py-lmdb refuses to open a file twice, and its registry survives a fork. The child cannot
close the inherited environment: that would write to the parent's reader table, and wait
for threads that no longer exist. The rule protects the locks on a lock file, and each of
our environments has a new one. So the child registers the file under another key.
"""

from __future__ import annotations

import os
from importlib import import_module
from pathlib import Path
from typing import Any

from revstore.errors import StorageError


def disown_file(path: Path) -> None:
    """Make py-lmdb ignore that other processes have opened it. Raises: StorageError."""
    try:
        registry: Any = import_module("lmdb._envid")
        file_key = registry._file_key
    except (ImportError, AttributeError) as exc:
        raise StorageError(
            f"{path} was open before a fork, and this version of py-lmdb cannot open "
            "it again in the child; open the store after the fork"
        ) from exc
    inherited = file_key(path)

    def key_in_this_process(file: str) -> object:
        key = file_key(file)
        return (key, os.getpid()) if key == inherited else key

    registry._file_key = key_in_this_process
