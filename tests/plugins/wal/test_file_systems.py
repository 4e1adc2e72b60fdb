"""The log on file systems that depart from POSIX, or fail while it cleans up."""

import errno
import os
from contextlib import closing

import pytest

from revstore.errors import StorageError
from revstore_wal.files import UnsyncedFiles
from revstore_wal.log import SegmentWal
from tests.plugins.wal.support import SMALL, make_entries

ENTRIES = make_entries(1, 41)


class Tracked(UnsyncedFiles):
    """Real files; remembers the path by which each handle was opened."""

    def __init__(self):
        self.paths = {}

    def open(self, path, create=False):
        handle = super().open(path, create)
        self.paths[handle] = path
        return handle

    def close(self, handle):
        del self.paths[handle]
        super().close(handle)


def write(wal, entries):
    wal.append(None, entries)
    wal.sync()
    wal._writer.maybe_prepare()


def gone(_):
    raise FileNotFoundError(errno.ENOENT, "gone")


def full(*_):
    raise OSError(errno.ENOSPC, "out of room")


def renumber(status):
    return os.stat_result((status[0], status[1] + 1, *status[2:]))


@pytest.mark.parametrize(
    ("by_handle", "by_name"), [(gone, None), (renumber, None), (renumber, renumber)]
)
def test_status_may_change_with_the_name(tmp_path, monkeypatch, by_handle, by_name):
    """After a rename or a removal, fstat fails or the inode number differs."""
    paths, real_open, real_fstat, real_lstat = {}, os.open, os.fstat, os.lstat

    def remember(path, *args, **kwargs):
        paths[handle := real_open(path, *args, **kwargs)] = path
        return handle

    def fstat(handle):
        status = real_fstat(handle)
        return status if os.path.exists(paths.get(handle, "/")) else by_handle(status)

    def lstat(path, **kwargs):
        status = real_lstat(path, **kwargs)
        return by_name(status) if by_name and str(path).endswith(".wal") else status

    (tmp_path / "0.tmp").touch()
    (tmp_path / "other").touch()
    with monkeypatch.context() as patch:
        for name, call in {"open": remember, "fstat": fstat, "lstat": lstat}.items():
            patch.setattr(os, name, call)
        UnsyncedFiles().remove(tmp_path / "other")
        with closing(SegmentWal(tmp_path, b"", False, SMALL, UnsyncedFiles())) as wal:
            write(wal, ENTRIES[:20])
            write(wal, ENTRIES[20:])
    assert len(list(tmp_path.glob("*.wal"))) == 2
    with closing(SegmentWal(tmp_path, b"", False, SMALL, UnsyncedFiles())) as wal:
        assert wal.read(1, wal.last_index() + 1) == ENTRIES


def test_fallocate_may_do_nothing(tmp_path, monkeypatch):
    """The segment gets its full length anyway."""
    monkeypatch.setattr(os, "posix_fallocate", lambda *_: None, raising=False)
    SegmentWal(tmp_path, b"", False, SMALL, UnsyncedFiles()).close()
    assert next(tmp_path.glob("*.wal")).stat().st_size == SMALL.segment_bytes


def test_failed_cleanup_does_not_hide_a_full_disk(tmp_path):
    """The first error is the one that is reported."""
    files = UnsyncedFiles()
    files.fallocate, files.remove = full, gone
    with pytest.raises(StorageError, match="out of room"):
        SegmentWal(tmp_path, b"", False, SMALL, files)


def test_failed_preparation_affects_one_segment(tmp_path):
    """The segment after it is created in advance again."""
    files = UnsyncedFiles()
    with closing(SegmentWal(tmp_path, b"", False, SMALL, files)) as wal:
        write(wal, ENTRIES[:1])
        files.fallocate = full
        write(wal, ENTRIES[1:20])
        assert not (tmp_path / "0.tmp").exists()
        del files.fallocate
        write(wal, ENTRIES[20:])
        assert (tmp_path / "0.tmp").exists()


@pytest.mark.parametrize("call", ["remove", "close", "fdatasync"])
def test_failed_close_releases_everything(tmp_path, call):
    """No file stays open, and the same process can open the log again."""
    files = Tracked()
    wal = SegmentWal(tmp_path, b"", False, SMALL, files)
    write(wal, ENTRIES[:20])
    real = getattr(files, call)
    setattr(files, call, lambda file: full(real(file)))
    with pytest.raises(StorageError, match="cannot close"):
        wal.close()
    assert not files.paths
    with closing(SegmentWal(tmp_path, b"", False, SMALL, UnsyncedFiles())) as wal:
        assert wal.read(1, 21) == ENTRIES[:20]
