"""The SQLite example backend, beyond what the conformance suite checks."""

from contextlib import closing

import pytest
from revstore_sqlite.backend import LOG_BYTES, SqliteBackend
from tests.support.direct_sqlite import backend as released

from revstore.errors import StorageError
from revstore_conformance.backend.harness import (
    KEYSPACES,
    contents,
    numbered_rows,
    write,
)


def test_failed_open_releases_the_directory(tmp_path):
    """A file that is no database is a StorageError, and leaves no lock behind."""
    file = tmp_path / "data.sqlite"
    file.write_bytes(b"no database" * 100)
    with pytest.raises(StorageError, match="cannot be opened"):
        SqliteBackend(tmp_path, ["keys"])
    file.unlink()
    SqliteBackend(tmp_path, ["keys"]).close()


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
