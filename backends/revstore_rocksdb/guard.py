"""Validates a directory before RocksDB may write to it.

Opening is destructive: RocksDB replaces a lost CURRENT with an empty database, takes a
shortened MANIFEST or log for a crash, and deletes the tables that it then does not know.
"""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path

import rocksdict

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import (
    WITNESS_NAME,
    damaged,
    decode_witness,
    encode_witness,
    sync_file,
)
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import open_database, storage_error
from revstore_rocksdb.layout import is_inherited, read_last_batch, read_prefixes

UNLISTED = "unlisted"
"""Directory for links to tables that the MANIFEST does not list. They are usually left
over from a crash, but the caller may still find that data is missing."""


def validate(directory: Path, options: RocksdbOptions) -> bool:
    """Check the files, and protect the tables that opening would delete.

    Returns True if the store is inherited (see ``layout``).

    Raises:
        CorruptionError, FormatError: nothing was changed.
        StorageError, OSError: any other failure.
    """
    if not check_current(directory):
        return False
    db = open_database(directory, options, read_only=True)
    with ExitStack() as on_failure:
        try:
            # Some versions of RocksDB delete these tables even as a reader closes.
            on_failure.callback(_put_back, _link_unlisted(db, directory), directory)
            check_complete(db, directory)
            inherited = is_inherited(db)
        except StorageError:
            raise
        except Exception as exc:
            raise storage_error(directory, "cannot be opened", exc) from exc
        finally:
            close_read_only(db)
        on_failure.pop_all()
    return inherited


def _link_unlisted(db: rocksdict.Rdict, directory: Path) -> list[Path]:
    """Link the tables that the MANIFEST does not list; return the new links."""
    listed = {Path(table["name"]).name for table in db.live_files()}
    links = []
    for table in directory.glob("*.sst"):
        if table.name not in listed:
            link = directory / UNLISTED / table.name
            with suppress(OSError):  # Already linked, or links are not supported.
                link.parent.mkdir(exist_ok=True)
                os.link(table, link)
                links.append(link)
    return links


def _put_back(links: list[Path], directory: Path) -> None:
    """Undo ``_link_unlisted``, and any deletion of its tables."""
    with suppress(OSError):  # A link that stays does no harm.
        for link in links:
            with suppress(FileExistsError):
                os.link(link, directory / link.name)
            link.unlink()
        (directory / UNLISTED).rmdir()


def check_current(directory: Path) -> bool:
    """Return False if the database is new. Raises: CorruptionError."""
    if (directory / "CURRENT").exists():
        return True
    # RocksDB creates its first log only after CURRENT.
    if any(any(directory.glob(name)) for name in ("*.sst", "*.log", WITNESS_NAME)):
        raise damaged(directory / "CURRENT", "is missing")
    return False


def check_complete(db: rocksdict.Rdict, directory: Path) -> None:
    """Raise CorruptionError if the database lacks a batch that was durable."""
    read_prefixes(db, directory)
    last = read_last_batch(db, directory)
    with suppress(FileNotFoundError):
        witness = decode_witness((directory / WITNESS_NAME).read_bytes())
        if witness is not None and last < witness[1]:
            raise damaged(
                directory,
                f"ends at write {last} of {witness[1]}: its MANIFEST or a .log file is "
                "damaged, missing or outdated",
            )


def close_read_only(db: rocksdict.Rdict) -> None:
    """Close a read-only database, which rocksdict tries to flush."""
    with suppress(Exception):
        db.close()


class Witness:
    """Records the newest durable batch. Its methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._has_written = False

    def record(self, batch: int, *, sync: bool = False) -> None:
        if not self._has_written:
            # The caller is writing, so it has accepted the data.
            shutil.rmtree(self._directory / UNLISTED, ignore_errors=True)
            self._has_written = True
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
        handle = os.open(self._directory / WITNESS_NAME, flags, 0o600)
        try:
            os.pwrite(handle, encode_witness(0, batch), 0)
            if sync:
                sync_file(handle)
        finally:
            os.close(handle)
