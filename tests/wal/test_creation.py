"""Another program interferes with the temporary file while a segment is created."""

from contextlib import closing, suppress
from itertools import count

import pytest
from tests.wal.support import SMALL, make_entries

from revstore.errors import StorageError
from revstore_wal.files import UnsyncedFiles
from revstore_wal.log import SegmentWal

ENTRIES = make_entries(1, 41)
ZEROS = bytes(SMALL.segment_bytes)


def swap(path, content):
    path.unlink(missing_ok=True)
    path.write_bytes(content)


def link(path, name):
    path.unlink(missing_ok=True)
    path.symlink_to(name)


HARMS = {
    "deleted": lambda path: path.unlink(),
    "emptied": lambda path: path.write_bytes(b""),
    "halved": lambda path: path.write_bytes(path.read_bytes()[: len(ZEROS) // 2]),
    "zeroed": lambda path: path.write_bytes(ZEROS),
    "copy": lambda path: swap(path, path.read_bytes()),
    "older copy": lambda path: swap(path, ZEROS),
    "junk": lambda path: swap(path, b"?" * len(ZEROS)),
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

    def is_only_name(self, path, handle):
        return self.__getattr__("is_only_name")(path, handle)


def stored(directory):
    with closing(SegmentWal(directory, b"", False, SMALL, UnsyncedFiles())) as wal:
        return wal.read(1, wal.last_index() + 1)


@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize("harm", HARMS)
def test_harm_at_any_step_loses_nothing(tmp_path, harm, is_prepared):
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
        return next(steps)

    for step in range(run(None)):
        run(step)


@pytest.mark.parametrize("harm", [name for name in HARMS if name != "copy"])
def test_constant_harm_stops_the_log_and_leaves_it_whole(tmp_path, harm):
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
