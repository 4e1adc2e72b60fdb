"""Reads a database without changing it, and continues after damage.

RocksDB sees only a temporary directory of symbolic links, because rocksdict writes even
when it opens read-only. If the MANIFEST is unusable, RocksDB's repair rebuilds it there.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import rocksdict

from revstore.errors import CorruptionError, FormatError, StorageError
from revstore.interfaces.backend import Pair
from revstore.interfaces.inspection import BackendInspection, Gap
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import engine_options, open_database
from revstore_rocksdb.guard import check_complete, close_read_only
from revstore_rocksdb.layout import read_prefixes

CHUNK_ROWS = 64
CHUNK_BYTES = 1 << 20
PROBE_BYTES = 128
"""Length of the keys with which we search for the end of a damaged block."""


class RocksdbInspection(BackendInspection):
    """The database as it would open, or else as RocksDB can repair it."""

    def __init__(self, directory: Path, options: RocksdbOptions) -> None:
        self._directory = directory.absolute()
        self._options = options
        self._problems: list[str] = []
        self._scratch = TemporaryDirectory(prefix="revstore-check-")
        self._db: rocksdict.Rdict | None = None
        self._prefixes: dict[str, bytes] = {}
        try:
            self._open()
        except BaseException:
            self.close()
            raise

    def _open(self) -> None:
        view = self._link("view", "*.sst", "*.log", "MANIFEST-*", "CURRENT")
        manifests = sorted(path.name for path in view.glob("MANIFEST-*"))
        if not (view / "CURRENT").exists():
            self._problems.append(f"{self._directory / 'CURRENT'} is missing")
        elif self._try_open(view):
            return
        if manifests:
            (view / "CURRENT").unlink(missing_ok=True)
            (view / "CURRENT").write_text(f"{manifests[-1]}\n")
            if self._try_open(view):
                return
        view = self._link("repaired", "*.sst", "*.log")
        try:
            rocksdict.Rdict.repair(str(view), engine_options(self._options))
        except Exception as exc:
            self._report(view, exc)
        self._try_open(view)

    def _link(self, name: str, *patterns: str) -> Path:
        view = Path(self._scratch.name, name)
        view.mkdir()
        for pattern in patterns:
            for path in self._directory.glob(pattern):
                (view / path.name).symlink_to(path)
        return view

    def _try_open(self, view: Path) -> bool:
        """Open ``view`` if possible; return True if it also has every durable write."""
        try:
            db = open_database(view, self._options, read_only=True)
        except StorageError as exc:
            self._report(view, exc)
            return False
        self._close_database()
        self._db = db
        try:
            self._prefixes = read_prefixes(db, self._directory) or self._prefixes
            check_complete(db, self._directory)
        except FormatError:
            raise
        except Exception as exc:
            self._report(view, exc)
            # A damaged block is better skipped: repair would drop its whole table.
            return not isinstance(exc, CorruptionError)
        return True

    def _report(self, view: Path, exc: Exception) -> None:
        problem = str(exc).replace(str(view), str(self._directory))
        if problem not in self._problems:
            self._problems.append(problem)

    def problems(self) -> list[str]:
        """See ``BackendInspection.problems``. Blocks are verified by ``rows``."""
        return self._problems

    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        """See ``BackendInspection.rows``."""
        prefix = self._prefixes.get(keyspace)
        if self._db is None or prefix is None:
            return
        position: bytes | None = prefix + lo
        while position is not None and position.startswith(prefix):
            cursor = self._cursor(position)
            for rows in _chunks(cursor, prefix):
                position = prefix + rows[-1][0] + b"\0"
                yield rows
            if (error := _error(cursor)) is None:
                return
            yield Gap(error.replace(f"{self._db.path()}", str(self._directory)))
            position = self._skip(position)

    def _cursor(self, position: bytes) -> Any:
        assert self._db is not None
        cursor = self._db.iter()
        cursor.seek(position)
        return cursor

    def _skip(self, position: bytes) -> bytes | None:
        """Return the first key after ``position`` to which RocksDB can seek, if any."""
        start = int.from_bytes(position[:PROBE_BYTES].ljust(PROBE_BYTES, b"\0"), "big")

        def key(distance: int) -> bytes:
            return (start + distance).to_bytes(PROBE_BYTES, "big")

        near, far = 0, 1
        while _error(self._cursor(key(far))):
            near, far = far, far * 2
            if (start + far).bit_length() > 8 * PROBE_BYTES:
                return None
        while far - near > 1:
            middle = (near + far) // 2
            near, far = (
                (middle, far) if _error(self._cursor(key(middle))) else (near, middle)
            )
        return key(far)

    def _close_database(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            close_read_only(db)

    def close(self) -> None:
        """Close the database, and remove the links."""
        self._close_database()
        self._scratch.cleanup()


def _chunks(cursor: Any, prefix: bytes) -> Iterator[list[Pair]]:
    rows: list[Pair] = []
    size = 0
    while (key := cursor.key()) is not None and key.startswith(prefix):
        rows.append((key[1:], cursor.value()))
        size += len(key) + len(rows[-1][1])
        cursor.next()
        if len(rows) == CHUNK_ROWS or size > CHUNK_BYTES:
            yield rows
            rows, size = [], 0
    if rows:
        yield rows


def _error(cursor: Any) -> str | None:
    try:
        cursor.status()
    except Exception as exc:
        return str(exc)
    return None
