"""A neighbor that fills a disk ends no process with SIGBUS.

btrfs needs a new block for each store into a mapped page that has been written back.
"""

import os
from pathlib import Path

import pytest

import revstore
from tests.support.faults.volumes import small_volume
from tests.support.programs import run_python
from tests.support.repository import REPOSITORY
from tests.support.server import start_server
from tests.system.faults import neighbor

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(tmp_path):
    with small_volume(tmp_path / "disk", "btrfs", 200) as path:
        yield path


@pytest.mark.parametrize(("backend", "shared"), [("lmdb", False), ("rocksdb", True)])
def test_program_lives_on(disk, backend, shared):
    """The first has LMDB's reader table, and the second only the stamps."""
    run_python("-m", neighbor.__name__, f"{disk}", backend, f"{shared}", cwd=REPOSITORY)


def test_server_lives_on(disk, tmp_path):
    """It needs no restart, and no command."""
    server = start_server("lmdb", disk / "data", log_path=tmp_path / "log")
    with server, revstore.connect(server.url, timeout_s=60) as client:
        neighbor.outlast_full_disk(disk, client)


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
