"""LMDB stores of layout 1 keep their data, whatever happens to their conversion."""

import errno
import mmap
import os
import shutil
import sys
from contextlib import closing
from itertools import count
from random import Random
from unittest import mock

import pytest

import revstore
from revstore.errors import StorageError
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import defragment
from revstore_lmdb.declarations import LmdbOptions
from revstore_lmdb.directory import read_format
from revstore_lmdb.inspection import LmdbInspection
from revstore_lmdb.padding import PADDING
from revstore_lmdb.pages import PageFile
from tests.backends.lmdb_support import open_lmdb
from tests.support.process import REVSTORE, run_command
from tests.support.stores import released_data
from tests.support.stores.old_lmdb import create_unpadded, without_room

LENGTHS = (0, 1, 5, 6, 7, *range(503, 513), *range(1005, 1015), 5000)
"""Both layouts cut long keys near these lengths."""
ROWS = sorted(
    {byte * n: b"%d" % n for byte in (b"\0", b".", b"\xff") for n in LENGTHS}.items()
)


def create_old(path, rows=ROWS, **options):
    path.mkdir(exist_ok=True)
    create_unpadded(path, ["rows"], options.get("engine", "0.9"))
    with without_room(), closing(open_lmdb(path, **options)) as backend:
        write_pairs(backend, "rows", rows)
    assert layouts(path) == (1, 1)


def layouts(path):
    """Return the layout in the format file, and that of the data file."""
    layout, engine = read_format(path)
    with PageFile(path / "data.mdb", engine) as file:
        name, _ = file.all_rows(file.metas[0].main)[0]
    return layout, 2 if name.startswith(PADDING) else 1


def check_view(view, rows):
    assert read_all(view, "rows") == rows
    for at, (key, value) in enumerate(rows[:100]):
        assert view.get("rows", key) == value
        assert view.count("rows", b"", key) == at
        before = rows[at - 1] if at else None
        assert view.get_neighbors("rows", key) == (before, (key, value))


def check_converts(path, rows=ROWS, **options):
    with closing(LmdbInspection(path, LmdbOptions())) as inspection:
        assert inspection.problems() == []
        assert [row for part in inspection.rows("rows") for row in part] == rows
    with closing(open_lmdb(path, **options)) as backend, backend.snapshot() as old:
        backend.prepare_writes()
        check_view(old, rows)
        with backend.snapshot() as view:
            check_view(view, rows)
        assert backend.verify() == []
    assert layouts(path) == (2, 2)
    assert sorted(os.listdir(path)) == ["data.mdb", "format", "owner.lock"]


def released_store(tmp_path):
    archive = released_data.DATA / "0.4.0" / "embedded-lmdb-killed.tar.gz"
    directory = released_data.unpack(archive, tmp_path)
    return directory, directory / "member" / "lmdb"


@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_keys_of_every_length_convert(tmp_path, engine):
    """So does a store that has the marks of a crash in a split."""
    create_old(tmp_path, engine=engine)
    (tmp_path / "suspect").touch()
    (tmp_path / f"rewrite-{b'rows'.hex()}").touch()
    check_converts(tmp_path, engine=engine)


def test_first_write_converts(tmp_path):
    """Opening does not, and a writer need not call ``prepare_writes``."""
    create_old(tmp_path)
    with closing(open_lmdb(tmp_path)) as backend:
        assert layouts(tmp_path) == (1, 1)
        write_pairs(backend, "rows", ROWS[:1])
        assert layouts(tmp_path) == (2, 2)


def test_store_that_has_only_its_format_file(tmp_path):
    """A program that knows only layout 1 must not open the new data file."""
    (tmp_path / "format").write_text("revstore-lmdb layout 1 engine 0.9\n")
    open_lmdb(tmp_path).close()
    assert layouts(tmp_path) == (2, 2)


@pytest.mark.slow
def test_copy_outgrows_the_map(tmp_path):
    """The padding can make the copy larger than the store's map."""
    rows = [(number.to_bytes(2), b"") for number in range(65_000)]
    create_old(tmp_path, rows, map_bytes=1 << 20)
    check_converts(tmp_path, rows, map_bytes=1 << 20)


@pytest.mark.slow
def test_kill_at_every_point(tmp_path, monkeypatch):
    """Each state of the files converts, and none shows new data to an old release."""
    monkeypatch.setattr(defragment, "STEP_BYTES", 20_000)
    create_old(path := tmp_path / "store")
    images = {}

    def save_image(frame, event, _):
        if event in ("return", "c_return") and frame.f_code.co_filename.endswith(
            ("backend.py", "directory.py", "environment.py", "pathlib.py", "writes.py")
        ):
            files = {file: file.stat() for file in path.rglob("*")}
            state = frozenset((file, s.st_ino, s.st_size) for file, s in files.items())
            if state not in images:
                images[state] = shutil.copytree(path, tmp_path / str(len(images)))

    with closing(open_lmdb(path)) as backend:
        sys.setprofile(save_image)
        try:
            backend.prepare_writes()
        finally:
            sys.setprofile(None)
    assert set(map(layouts, images.values())) == {(1, 1), (2, 1), (2, 2)}
    for image in images.values():
        check_converts(image)


@pytest.mark.slow
@pytest.mark.parametrize(
    "target",
    [(defragment, "commit"), (os, "mkdir"), (os, "rename")],
    ids=lambda target: target[1],
)
def test_disk_fills_during_the_conversion(tmp_path, monkeypatch, target):
    """The copy is removed, the store works, and its next start converts it."""
    monkeypatch.setattr(defragment, "STEP_BYTES", 20_000)
    full = OSError(errno.ENOSPC, "No space left on device")
    for successes in count():
        create_old(path := tmp_path / str(successes), ROWS[::2])
        results = [mock.DEFAULT] * successes + [full]
        failing = mock.Mock(wraps=getattr(*target), side_effect=results)
        with closing(open_lmdb(path)) as backend, mock.patch.object(*target, failing):
            backend.prepare_writes()
            write_pairs(backend, "rows", ROWS[1::2])
        assert not list(path.glob("copy-*"))
        if layouts(path) == (2, 2):
            break
        check_converts(path)
    assert successes


@pytest.mark.slow
def test_defragmentation_converts_between_writes(tmp_path, monkeypatch):
    """A store that had no room at its start converts while it serves."""
    monkeypatch.setattr(defragment, "STEP_BYTES", 3000)
    random = Random(0)
    rows = dict(ROWS[::2])
    create_old(tmp_path, list(rows.items()))
    with closing(open_lmdb(tmp_path)) as backend:
        with without_room():
            backend.prepare_writes()
        for _ in backend.compact():
            changes = [(key, random.randbytes(4)) for key, _ in random.sample(ROWS, 5)]
            write_pairs(backend, "rows", changes)
            rows.update(changes)
    assert layouts(tmp_path) == (2, 2)
    check_converts(tmp_path, sorted(rows.items()))


@pytest.mark.slow
def test_tools_that_read_do_not_convert(tmp_path):
    """The directory keeps layout 1 until a member has started."""
    directory, path = released_store(tmp_path)
    before = (path / "data.mdb").read_bytes()
    run_command(REVSTORE, "check", directory)
    flags = "--data-dir", tmp_path / "new", "--backend", "rocksdb"
    run_command(REVSTORE, "migrate", directory, *flags)
    assert layouts(path) == (1, 1)
    assert (path / "data.mdb").read_bytes() == before
    with revstore.open(directory, flush_interval_s=3600.0):
        assert layouts(path) == (2, 2)


@pytest.mark.slow
@pytest.mark.skipif(mmap.PAGESIZE != 4096, reason="the sizes are those for 4 KiB pages")
@pytest.mark.parametrize("way_out", ["convert", "migrate"])
def test_stuck_store_keeps_all_its_data(tmp_path, way_out):
    """A failed split is not damage, and the advice in the error works."""
    # Two rows fill a leaf, so one branch lists 17 tiny keys and 15 long ones.
    rows = [(bytes((97 + n // 2, 49 + n % 2)), bytes(1500)) for n in range(34)]
    for letter in b"abcdefghijklmno":
        for digit, size in ((49, 248), (51, 244)):
            rows.append((bytes((122, letter, digit)).ljust(size, b"-"), bytes(1200)))
    last = b"zh2".ljust(244, b"-"), bytes(1200)
    directory, _ = released_store(tmp_path)
    with without_room(), revstore.open(directory) as store:
        store.delete(prefix="")
        store.compact(store.revision, physical=True)
        store.sync()
        store.put_many(rows)
        store.sync()
        store.put(*last)
        advice = r"PAGE_FULL.*make room.*revstore migrate"
        with pytest.raises(StorageError, match=advice) as caught:
            store.sync()
    assert "damaged" not in str(caught.value)
    if way_out == "migrate":
        flags = "--data-dir", tmp_path / "new", "--backend", "rocksdb"
        run_command(REVSTORE, "migrate", directory, *flags)
        directory = tmp_path / "new"
    with revstore.open(directory) as store:
        store.sync()
        found = [(pair.key, pair.value) for pair in store.range()]
    assert found == sorted([*rows, last])
