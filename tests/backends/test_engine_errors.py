"""Only errors that are known to mean damage count as damage."""

from contextlib import closing
from pathlib import Path
from unittest import mock

import lmdb
import pytest

from revstore.errors import CorruptionError, LockedError, StorageError
from revstore_conformance.backend.harness import write_pairs
from revstore_lmdb import backend as backend_module
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import is_damage, is_stall, open_database
from tests.backends.lmdb_support import open_lmdb
from tests.support.faults.damage import overwrite, page_start

UNEXPLAINED = [
    lmdb.PageFullError("put", -30786),
    lmdb.TxnFullError("commit", -30788),
    lmdb.BadValsizeError("put", -30781),
    lmdb.NotFoundError("put", -30798),
    lmdb.Error("a code of a later version", -30700),
]


def failing(error):
    error.code = error.args[1]
    return mock.patch.object(backend_module, "commit", side_effect=error)


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("error", UNEXPLAINED, ids=repr)
def test_unexplained_lmdb_error_is_judged_by_the_pages(tmp_path, error, is_damaged):
    """The same error blames the file only if a page really is damaged."""
    with closing(open_lmdb(tmp_path)) as backend:
        write_pairs(backend, "rows", [(b"row %d" % n, bytes(999)) for n in range(20)])
        if is_damaged:
            path = tmp_path / "data.mdb"
            overwrite(path, page_start(path, b"row 11"), bytes(16))
        with failing(error), pytest.raises(StorageError) as caught:
            write_pairs(backend, "rows", [(b"k", b"v")])
    assert isinstance(caught.value, CorruptionError) == is_damaged


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ("Corruption: block checksum mismatch in {}/000009.sst", True),
        ("IO error: No such file or directory: While open a file: {}/9.sst", True),
        ("IO error: While pread offset 0 len 9: {}/9.sst: Input/output error", True),
        ("IO error: While pread offset 0: {}/9.sst: Cannot allocate memory", False),
        (
            "Corruption: Can't access /9.sst: IO error: {}/9.sst: Permission denied",
            False,
        ),
        ("IO error: While open a file: {}/9.sst: Too many open files", False),
        ("IO error: No space left on device: While appending to file: {}/4.log", False),
        ("IO error: While fsync: {}/4.log: Input/output error", False),
        ("Invalid argument: {}/CURRENT: value is too large", False),
        ("IO error: While pread offset 0 len 9: {}/9.sst: Bad message", True),
        ("IO error: While pread offset 0 len 9: {}/9.sst: Host is down", False),
        ("IO error: While pread offset 0 len 9: {}/9.sst: Invalid argument", False),
        ("Corruption: Can't access /9.sst: IO error: Stale file handle", False),
        ("Corruption: Can't access /9.sst: IO error: IO fenced off", False),
        ("IO error: While open directory: {}: Input/output error", False),
        ("IO error: Space limit reached: Max allowed space was reached", False),
        ("Operation aborted: Memory limit reached", False),
        ("Not implemented: {}/9.sst: unsupported compression type", False),
    ],
)
@pytest.mark.parametrize("name", ["data", "Corruption: test", "x: Permission denied"])
def test_rocksdb_status(status, expected, name):
    """The cause decides, whatever the directory is called."""
    directory = Path("/srv", name)
    assert is_damage(directory, Exception(status.format(directory))) == expected


def test_rocksdb_failure_is_not_taken_for_a_stall():
    """A write that has failed is not repeated, whatever the directory is called."""
    assert is_stall(Exception("Result incomplete: Write stall"))
    assert not is_stall(Exception("IO error: While fsync: /Write stall/4.log: failed"))


@pytest.mark.parametrize("name", ["data", "BLOCKS"])
def test_rocksdb_is_locked_only_if_it_is_open(tmp_path, name):
    """Neither damage nor an unusable lock file is blamed on another process."""
    directory, options = tmp_path / name, RocksdbOptions()
    with closing(open_database(directory, options)), pytest.raises(LockedError):
        open_database(directory, options)
    (directory / "CURRENT").write_text("garbage")
    with pytest.raises(CorruptionError):
        open_database(directory, options)
    (directory / "LOCK").unlink()
    (directory / "LOCK").mkdir()
    with pytest.raises(StorageError) as caught:
        open_database(directory, options)
    assert type(caught.value) is StorageError
