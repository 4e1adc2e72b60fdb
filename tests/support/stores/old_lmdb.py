"""LMDB stores of layout 1, whose keys have no padding."""

import shutil
from types import SimpleNamespace
from unittest import mock

import lmdb

from revstore_lmdb.environment import ENGINES


def create_unpadded(directory, keyspaces, engine="0.9"):
    """Create an empty store as release 0.4.0 does, unless the directory has one."""
    if (directory / "format").exists():
        return
    (directory / "format").write_text(f"revstore-lmdb layout 1 engine {engine}\n")
    options = {"max_dbs": 2 * len(keyspaces), "lib_version": ENGINES[engine]}
    with lmdb.open(str(directory), **options) as env:
        for name in keyspaces:
            env.open_db(b"r:" + name.encode())
            env.open_db(b"l:" + name.encode())


def without_room():
    """Make the disk look too full for a copy, so that stores keep their layout."""
    usage = SimpleNamespace(total=1 << 30, used=1 << 30, free=0)
    return mock.patch.object(shutil, "disk_usage", return_value=usage)
