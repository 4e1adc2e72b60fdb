"""The SQLite example backend, beyond what the conformance suite checks."""

import pytest
from revstore_sqlite.backend import SqliteBackend

from revstore.errors import StorageError


def test_failed_open_releases_the_directory(tmp_path):
    """A file that is no database is a StorageError, and leaves no lock behind."""
    file = tmp_path / "data.sqlite"
    file.write_bytes(b"no database" * 100)
    with pytest.raises(StorageError, match="cannot be opened"):
        SqliteBackend(tmp_path, ["keys"])
    file.unlink()
    SqliteBackend(tmp_path, ["keys"]).close()
