"""Opens and closes LMDB environments."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import BinaryIO

import lmdb
import msgspec

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import damaged, free_in_background
from revstore_lmdb.declarations import LmdbOptions
from revstore_lmdb.directory import DATA_FILE, SHORT_WRITE
from revstore_lmdb.long_keys import Keyspace
from revstore_lmdb.padding import database_names, padding_of
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.reader_table import reader_table

ENGINES = {"0.9": 0, "1.0": 1}
"""Maps LMDB versions to py-lmdb's ``lib_version``."""
MAP_BYTES_MIN = 1 << 20
_IMPORTER_PID = os.getpid()
SPARE_READERS = 16
"""Reader slots beyond ``readers_max``, for statistics, writes and closing views."""

# docs/design/engine-errors.md explains each of LMDB's codes.
_DAMAGE = (
    lmdb.BadDbiError,
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageNotFoundError,
    lmdb.VersionMismatchError,
)
_LIMITS = (lmdb.DbsFullError, lmdb.MapFullError, lmdb.PanicError, lmdb.ReadersFullError)


class OldFile(msgspec.Struct, frozen=True):
    """A copy from before the map grew, or the data file from before a rewrite."""

    env: lmdb.Environment
    pages: PageMap | None
    directory: Path
    handle: BinaryIO | None = None
    """Keeps an unlinked file open, so that closing a view need not free its blocks."""

    def close(self) -> None:
        """Unmap and delete the file."""
        unmap(self.pages, self.env.close)
        shutil.rmtree(self.directory, ignore_errors=True)
        if self.handle is not None:
            free_in_background(self.handle.close)


def read_padding(env: lmdb.Environment) -> bytes:
    """Return the padding of the environment's keys."""
    with env.begin() as txn:
        return padding_of(txn.cursor().iternext(True, False))


def open_databases(env: lmdb.Environment, names: Sequence[str]) -> dict[str, Keyspace]:
    """Open each keyspace's databases, creating them if necessary."""
    padding = read_padding(env)
    spaces = {}
    with env.begin(write=True) as txn:
        for name in names:
            rows, layers = (
                env.open_db(db, txn) for db in database_names(padding, name)
            )
            spaces[name] = Keyspace(rows, layers, padding)
    env.sync(True)
    return spaces


def open_environment(
    directory: Path, map_bytes: int, options: LmdbOptions, names: Sequence[str]
) -> lmdb.Environment:
    """Open an environment with the largest map up to ``map_bytes`` that fits."""
    readers = options.readers_max + SPARE_READERS
    try:
        with reader_table(directory, readers):
            return _open_largest(directory, map_bytes, options, readers, names)
    except OSError as exc:
        raise storage_error(directory, "cannot be opened", exc) from exc


def _open_largest(
    directory: Path,
    map_bytes: int,
    options: LmdbOptions,
    readers: int,
    names: Sequence[str],
) -> lmdb.Environment:
    may_be_inherited = os.getpid() != _IMPORTER_PID
    while True:
        try:
            return lmdb.open(
                str(directory / DATA_FILE),
                subdir=False,
                map_size=map_bytes,
                max_dbs=2 * len(names),
                max_readers=readers,
                metasync=False,
                readahead=options.readahead is not False,
                lib_version=ENGINES[options.engine],
            )
        except lmdb.Error as exc:
            if may_be_inherited and "already open in this process" in f"{exc}":
                from revstore_lmdb.inherited import disown_file

                disown_file(directory / DATA_FILE)
                may_be_inherited = False
                continue
            if not _is_out_of_memory(exc) or map_bytes <= MAP_BYTES_MIN:
                raise
            map_bytes = max(map_bytes // 4, MAP_BYTES_MIN)


def unmap(pages: PageMap | None, call: Callable[[], None]) -> None:
    """Make a call that unmaps a file.

    If this thread has suspended a read of its own, that read then fails with an
    exception instead of touching the memory.
    """
    if pages is not None:
        pages.close()
    call()


def _is_out_of_memory(exc: lmdb.Error) -> bool:
    """Return True if a map was rejected because of its size."""
    return isinstance(exc, lmdb.MemoryError) or exc.code in (
        errno.ENOMEM,
        errno.EINVAL,
        errno.EOVERFLOW,
    )


def is_damage(exc: Exception) -> bool:
    """Return True if an error can only be caused by damaged pages."""
    return isinstance(exc, _DAMAGE)


def is_unexplained(exc: Exception) -> bool:
    """Return True if an error can be caused either by damage or by a bug in LMDB."""
    code = getattr(exc, "code", 0)
    # LMDB's own codes are negative.
    return code < 0 and code != SHORT_WRITE and not isinstance(exc, _DAMAGE + _LIMITS)


def storage_error(directory: Path, problem: str, exc: Exception) -> StorageError:
    """Translate an LMDB error."""
    if is_damage(exc):
        return damaged(directory / DATA_FILE, f"is damaged: {exc}")
    return StorageError(f"{directory} {problem}: {exc}")
