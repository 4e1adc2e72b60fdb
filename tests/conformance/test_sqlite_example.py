"""The SQLite example backend, beyond what the conformance suite checks."""

import sqlite3
from contextlib import closing

import pytest
from revstore_sqlite.backend import LOG_BYTES, SqliteBackend

from revstore.errors import CorruptionError, StorageError
from revstore_conformance.backend.harness import (
    KEYSPACES,
    contents,
    numbered_rows,
    write,
)
from tests.support.direct_sqlite import backend as released


def test_failed_open_releases_the_directory(tmp_path):
    """A file that is no database is a StorageError, and leaves no lock behind."""
    file = tmp_path / "data.sqlite"
    file.write_bytes(b"no database" * 100)
    with pytest.raises(StorageError, match="cannot be opened"):
        SqliteBackend(tmp_path, ["keys"])
    file.unlink()
    SqliteBackend(tmp_path, ["keys"]).close()


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE rows_alpha SET v = 7",
        "UPDATE rows_alpha SET v = NULL",
        "UPDATE rows_alpha SET v = 'text'",
        "UPDATE rows_alpha SET v = CAST(x'ff' AS TEXT)",
        "ALTER TABLE rows_alpha RENAME v TO w",
    ],
)
def test_wrong_types_and_names_are_damage(tmp_path, change):
    """Flipped bits cause these, and a member repairs only a CorruptionError."""
    with closing(SqliteBackend(tmp_path, KEYSPACES)) as backend:
        write(backend, numbered_rows(1))
        with closing(sqlite3.connect(tmp_path / "data.sqlite")) as db:
            db.executescript(change)
        with pytest.raises(CorruptionError):
            contents(backend)


def test_lost_file_is_damage(tmp_path):
    """It is not replaced with an empty one."""
    SqliteBackend(tmp_path, KEYSPACES).close()
    (tmp_path / "data.sqlite").unlink()
    with pytest.raises(CorruptionError):
        SqliteBackend(tmp_path, KEYSPACES)
    assert not (tmp_path / "data.sqlite").exists()


def test_shares_directories_with_the_released_example(tmp_path):
    """Each version reads and extends what the other has written."""
    rows = []
    for number, version in enumerate([released.SqliteBackend, SqliteBackend] * 3):
        with closing(version(tmp_path, KEYSPACES)) as backend:
            assert contents(backend) == dict.fromkeys(KEYSPACES, rows)
            rows.append((b"k" * number, b"v" * number))
            write(backend, rows[-1:], keyspaces=KEYSPACES)


def test_free_pages_are_not_used_space(tmp_path):
    """Otherwise an emptied store would stay over its quota."""
    with closing(SqliteBackend(tmp_path, KEYSPACES)) as backend:
        empty = backend.stats().size_in_use_bytes
        write(backend, numbered_rows(100, bytes(10_000)))
        assert backend.stats().size_in_use_bytes > 1_000_000
        write(backend, delete_ranges=[(b"", None)])
        assert backend.stats().size_in_use_bytes == empty


@pytest.mark.slow
def test_log_is_reused_although_a_snapshot_is_always_open(tmp_path):
    """A member opens its next snapshot before it closes the last one."""
    with closing(SqliteBackend(tmp_path, KEYSPACES)) as backend:
        snapshot = backend.snapshot()
        for number in range(80):
            with snapshot as previous:
                write(backend, [(b"k", bytes([number]) * (LOG_BYTES // 8))])
                snapshot = backend.snapshot()
                assert previous.get("alpha", b"k") != snapshot.get("alpha", b"k")
        assert backend.stats().size_bytes < 2 * LOG_BYTES
