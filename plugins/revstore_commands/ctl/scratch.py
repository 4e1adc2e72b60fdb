"""A temporary SQLite database, for sorting more keys than fit in memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

from revstore.errors import StorageError

CACHE_KIB = 8 << 10


@contextmanager
def scratch_database(schema: str) -> Iterator[sqlite3.Connection]:
    """Yield a database with one table. Its file has no name, so nothing is left behind.

    Raises:
        StorageError: the file cannot be written.
    """
    try:
        with closing(sqlite3.connect("")) as database:
            database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
            database.execute("PRAGMA journal_mode = OFF")
            database.execute(schema)
            yield database
    except sqlite3.OperationalError as exc:
        raise StorageError(
            f"a temporary file cannot be written: {exc}; set TMPDIR to a directory "
            "with more space"
        ) from exc
