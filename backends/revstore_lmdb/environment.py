"""Opens LMDB environments."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from pathlib import Path

import lmdb

from revstore.errors import CorruptionError, FormatError, StorageError
from revstore_lmdb.long_keys import Keyspace
from revstore_lmdb.plugin import LmdbOptions

ENGINES = {"0.9": 0, "1.0": 1}
"""Maps LMDB versions to py-lmdb's ``lib_version``."""


def open_databases(env: lmdb.Environment, names: Sequence[str]) -> dict[str, Keyspace]:
    """Open each keyspace's databases, creating them if necessary."""
    with env.begin(write=True) as txn:
        spaces = {
            name: Keyspace(
                env.open_db(b"r:" + name.encode(), txn),
                env.open_db(b"l:" + name.encode(), txn),
            )
            for name in names
        }
    env.sync(True)
    return spaces


def open_environment(
    directory: Path, map_bytes: int, options: LmdbOptions, names: Sequence[str]
) -> lmdb.Environment:
    return lmdb.open(
        str(directory),
        map_size=map_bytes,
        max_dbs=2 * len(names),
        max_readers=options.readers_max,
        metasync=False,
        lib_version=ENGINES[options.engine],
    )


def is_out_of_memory(exc: lmdb.Error) -> bool:
    """Return True if a map was rejected because of its size."""
    return isinstance(exc, lmdb.MemoryError) or exc.code in (
        errno.ENOMEM,
        errno.EINVAL,
        errno.EOVERFLOW,
    )


def open_error(directory: Path, exc: lmdb.Error) -> StorageError:
    """Translate an LMDB error raised while opening an environment."""
    if isinstance(exc, lmdb.VersionMismatchError):
        return FormatError(f"{directory} was written by another version of LMDB: {exc}")
    if isinstance(exc, lmdb.InvalidError | lmdb.CorruptedError):
        return CorruptionError(f"{directory}: LMDB cannot read the file: {exc}")
    return StorageError(f"{directory} cannot be opened: {exc}")
