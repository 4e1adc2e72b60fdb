"""Another program interferes with the temporary file while a segment is created."""

import errno
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from revstore.errors import StorageError
from revstore_wal.files import UnsyncedFiles
from revstore_wal.log import SegmentWal
from tests.plugins.wal.support import SMALL, make_entries

ENTRIES = make_entries(1, 41)
ZEROS = bytes(SMALL.segment_bytes)


def swap(path, content):
    path.unlink(missing_ok=True)
    path.write_bytes(content)


def link(path, name):
    path.unlink(missing_ok=True)
    path.symlink_to(name)


def deduplicate(path, make_link):
    other = path.with_name("other")
    for copy in (other, path.with_name("expected")):
        copy.write_bytes(path.read_bytes())
    path.unlink()
    make_link(path, other)


HARMS = {
    "deleted": lambda path: path.unlink(),
    "emptied": lambda path: path.write_bytes(b""),
    "halved": lambda path: path.write_bytes(path.read_bytes()[: len(ZEROS) // 2]),
    "zeroed": lambda path: path.write_bytes(ZEROS),
    "copy": lambda path: swap(path, path.read_bytes()),
    "older copy": lambda path: swap(path, ZEROS),
    "junk": lambda path: swap(path, b"?" * len(ZEROS)),
    "hard link": lambda path: deduplicate(path, Path.hardlink_to),
    "symlink": lambda path: deduplicate(path, Path.symlink_to),
    "dangling": lambda path: link(path, "missing"),
    "loop": lambda path: link(path, path.name),
}


class Interrupted:
    """Real files; calls ``before`` with the name of each operation."""

    def __init__(self, before):
        self.before = before

    def __getattr__(self, name):
        method = getattr(UnsyncedFiles(), name)

        def call(*args, **kwargs):
            with suppress(FileNotFoundError):
                self.before(name)
            return method(*args, **kwargs)

        return call

    def identify(self, file):
        return self.__getattr__("identify")(file)


def stored(directory):
    with closing(SegmentWal(directory, b"", False, SMALL, UnsyncedFiles())) as wal:
        return wal.read(1, wal.last_index() + 1)


@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize("harm", HARMS)
def test_harm_at_any_step_loses_nothing(tmp_path, harm, is_prepared):
    """The log goes on, and writes to no file but its own."""

    def run(step):
        directory, steps = tmp_path / str(step), count()
        files = Interrupted(
            lambda _: next(steps) == step and HARMS[harm](directory / "0.tmp")
        )
        with closing(SegmentWal(directory, b"", False, SMALL, files)) as wal:
            wal.append(None, ENTRIES[:20])
            wal.sync()
            if is_prepared:
                wal._writer.maybe_prepare()
            wal.append(None, ENTRIES[20:])
            wal.sync()
        _, newest = sorted(directory.glob("*.wal"))
        assert newest.stat().st_size == len(ZEROS), step
        assert stored(directory) == ENTRIES, step
        if (other := directory / "other").exists():
            assert other.read_bytes() == (directory / "expected").read_bytes(), step
        return next(steps)

    for step in range(run(None)):
        run(step)


@pytest.mark.parametrize("harm", HARMS)
def test_constant_harm_stops_the_log_and_leaves_it_whole(tmp_path, harm):
    """The log gives up with a clear error, and opens again."""
    files = Interrupted(lambda _: None)
    wal = SegmentWal(tmp_path, b"", False, SMALL, files)
    wal.append(None, ENTRIES[:20])
    wal.sync()
    files.before = lambda name: name == "rename" and HARMS[harm](tmp_path / "0.tmp")
    wal.append(None, ENTRIES[20:])
    for call in (wal.sync, wal.close):
        with pytest.raises(StorageError, match="another program"):
            call()
    assert stored(tmp_path) == ENTRIES[:20]


@pytest.mark.parametrize("harm", HARMS)
def test_file_harmed_during_its_sync_is_not_renamed(tmp_path, harm):
    """Otherwise, a crash could leave a segment that cannot be read."""
    calls = []

    def before(name):
        calls.append(name)
        if name == "fdatasync" and calls.count(name) == 1:
            HARMS[harm](tmp_path / "0.tmp")

    SegmentWal(tmp_path, b"", False, SMALL, Interrupted(before)).close()
    assert calls.count("rename") == 1


@pytest.mark.parametrize("call", ["fallocate", "pwrite", "fdatasync"])
def test_io_errors_are_not_taken_for_harm(tmp_path, call):
    """A failed write is reported as it is, whatever its error number."""

    def fail(*_):
        raise OSError(errno.ENOENT, "from the disk")

    files = UnsyncedFiles()
    setattr(files, call, fail)
    with pytest.raises(StorageError, match="from the disk"):
        SegmentWal(tmp_path, b"", False, SMALL, files)
