"""A neighbor that fills a disk ends no process with SIGBUS.

btrfs needs a new block for each store into a mapped page that has been written back.
"""

import os
import signal
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest

import revstore
from revstore.errors import RevstoreError
from revstore_lmdb.reader_table import TABLE_FILE
from tests.backends.lmdb_support import open_lmdb
from tests.support.faults.volumes import small_volume
from tests.support.process import wait_for
from tests.support.programs import run_python
from tests.support.repository import REPOSITORY
from tests.support.server import start_server

pytestmark = pytest.mark.slow

PROGRAM = """
import sys, revstore
from pathlib import Path
from tests.system.faults.test_full_btrfs import outlast_full_disk

disk, backend, shared = Path(sys.argv[1]), sys.argv[2], sys.argv[3] == "True"
outlast_full_disk(disk, lambda: revstore.open(
    disk / "data", backend=backend, shared=shared, timeout_s=1
))
"""


@pytest.fixture
def disk(tmp_path):
    with small_volume(tmp_path / "disk", "btrfs", 100) as path:
        yield path


def fill(disk):
    """Take every block, including those that each sync gives back."""
    with (disk / "neighbor").open("wb", buffering=0) as neighbor:
        for size in (1 << 20, 4096) * 3:
            subprocess.run(["sync", "--file-system", disk], check=True)
            with suppress(OSError):
                while True:
                    neighbor.write(bytes(size))


def make_room(disk):
    (disk / "neighbor").unlink()
    subprocess.run(["sync", "--file-system", disk], check=True)


def call_while_full(store):
    """Return the errors."""
    errors = []
    for call in store.count, lambda: store.put("new", ""), lambda: store.delete("old"):
        try:
            call()
        except RevstoreError as error:
            errors.append(f"{error}")
    return errors


def can_write(store):
    with suppress(RevstoreError):
        return store.put("after", "")


def outlast_full_disk(disk, open_store):
    store = open_store()
    store.put_many({"old": "", "kept": "value"})
    store.sync()
    fill(disk)
    errors = call_while_full(store)
    with suppress(RevstoreError):
        store.close()
    assert "damaged" not in f"{errors}"
    make_room(disk)
    with open_store() as store:
        wait_for(lambda: can_write(store), "a write")
        assert store.get("kept").value == b"value"


@pytest.mark.parametrize(("backend", "shared"), [("lmdb", False), ("rocksdb", True)])
def test_program_lives_on(disk, backend, shared):
    """The first has LMDB's reader table, and the second only the stamps."""
    run_python("-c", PROGRAM, f"{disk}", backend, f"{shared}", cwd=REPOSITORY)


def test_server_gets_no_signal(disk, tmp_path):
    """It may stop with an error, but does not blame its file."""
    server = start_server("lmdb", disk / "data", log_path=tmp_path / "log")
    with server, revstore.connect(server.url, timeout_s=1) as client:
        wait_for(lambda: can_write(client), "a write")
        client.maintenance.defragment(
            server.url
        )  # That flushes, and opens a new table.
        fill(disk)
        call_while_full(client)
        make_room(disk)
        assert server.returncode != -signal.SIGBUS
        server.restart(kill=True)
        with revstore.connect(server.url, timeout_s=60) as client:
            assert client.get("after") is not None
    log = (tmp_path / "log").read_text()
    assert signal.SIGBUS.name not in log
    assert "damaged" not in log


def writable_maps(directory):
    """Return this process's shared, writable maps of files in a directory."""
    maps = Path("/proc/self/maps").read_text().splitlines()
    return [line for line in maps if " rw-s " in line and f"{directory}" in line]


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="needs Linux")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_no_file_is_mapped_for_writing(tmp_path, backend):
    """This holds on every file system, for an owner and for an attached process."""
    options = {"backend": backend, "shared": True}
    with (
        revstore.open(tmp_path, **options),
        revstore.open(tmp_path, **options) as store,
    ):
        store.put("key", "value")
        store.sync()
        assert writable_maps(tmp_path) == []


@pytest.mark.parametrize("has_memory_files", [True, False])
def test_link_from_a_crash_is_not_followed(tmp_path, monkeypatch, has_memory_files):
    """It may lead to any file by now. Without memfd, the table is an ordinary file."""
    if not has_memory_files:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    directory, other = tmp_path / "lmdb", tmp_path / "other"
    directory.mkdir()
    other.write_text("intact")
    (directory / TABLE_FILE).symlink_to(other)
    with closing(open_lmdb(directory)) as backend:
        assert backend.stats().size_bytes
        assert not os.path.lexists(directory / TABLE_FILE)
    assert other.read_text() == "intact"
