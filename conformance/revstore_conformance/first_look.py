"""Opens a backend or a log before its checks, to learn how a member would find it.

A member reads the capabilities from the opened plugin, where they may depend on the
options. The options may also place the data outside the directory that the suite gives.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import msgspec

from revstore.interfaces.backend import Backend, WriteBatch
from revstore.interfaces.wal import Wal
from revstore.plugin.scratch_stores import MEMBER_KEYSPACE, has_rows

KEYSPACE = "alpha"
VALUE_BYTES = 1 << 16
METADATA_BYTES = 32


class FirstLook(msgspec.Struct):
    capabilities: Any = None
    """None if the plugin cannot be opened, which its checks then report."""
    is_remote: bool = False
    """True if the data is not in the plugin's directory."""
    is_shared: bool = False
    """True if a new directory does not give an empty store."""


def look_at_backend(
    open_backend: Callable[[Path, tuple[str, ...]], Backend], first: Path, second: Path
) -> FirstLook:
    """Write a row to one new store, and look for it in another."""
    look = FirstLook()
    keyspaces = (KEYSPACE, MEMBER_KEYSPACE)
    with suppress(Exception):
        with closing(open_backend(first, keyspaces)) as backend:
            look.capabilities = backend.capabilities
            # The options may come from a server's file, and its store must not change.
            look.is_shared = any(has_rows(backend, name) for name in keyspaces)
            if look.is_shared or not backend.capabilities.persistent:
                return look
            batch = WriteBatch()
            batch.put(KEYSPACE, b"key", os.urandom(VALUE_BYTES))
            backend.write(batch, backend.capabilities.durability_max)
        look.is_remote = _size(first) < VALUE_BYTES
        with closing(open_backend(second, keyspaces)) as backend:
            look.is_shared = has_rows(backend, KEYSPACE)
            batch = WriteBatch()
            batch.delete(KEYSPACE, b"key")
            backend.write(batch, backend.capabilities.durability_max)
    return look


def look_at_log(
    open_log: Callable[[Path, bytes, bool], Wal], first: Path, second: Path
) -> FirstLook:
    """Create two logs, each of which must have its own metadata."""
    look = FirstLook()
    with suppress(Exception):
        for directory in (first, second):
            metadata = os.urandom(METADATA_BYTES // 2).hex().encode()
            with closing(open_log(directory, metadata, False)) as wal:
                look.capabilities = wal.capabilities
                look.is_shared |= wal.recovery().metadata not in (metadata, b"")
        look.is_remote = look.capabilities.persistent and _size(first) < METADATA_BYTES
    return look


def _size(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
