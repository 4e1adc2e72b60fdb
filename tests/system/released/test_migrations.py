"""Old rows are converted when a store opens, however they were left."""

import logging
import os
import subprocess
import sys
from contextlib import closing

import pytest

import revstore
from revstore.errors import StorageError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.defragment import defragment
from revstore_commands.offline.migrate import migrate
from revstore_commands.offline.salvage import salvage
from revstore_conformance.backend import harness
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.settings import make_settings
from revstore_member.state import migrations
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.rows.meta_row import oldest_format
from revstore_member.state.mvcc.tables import ROW_KEYSPACES
from revstore_member.state.snapshot.install import Installation
from tests.support.faults.damage import digest
from tests.support.faults.tmpfs import mount_tmpfs
from tests.support.process import run_command
from tests.support.releases import release as run_release
from tests.support.stores import released_data
from tests.support.stores.backends import open_backend
from tests.support.stores.migrating import use_small_batches
from tests.support.stores.released_data import DATA, contents, expected
from tests.system.released.stored import check_embedded

pytestmark = pytest.mark.slow

FORMAT_1, FORMAT_2, FIRST_WITH_CHECKSUMS = "8fb6e99", "2bec8c6d", "bc133227"
LAST_TO_CONVERT_IN_FLUSHES = "f6a60307"
HALF_CONVERT = """
import json, pathlib, sys
import revstore
from revstore.state.mvcc import checked
from revstore.state.snapshot.writer import describe, write_snapshot

directory, backup, snapshot = sys.argv[1:]
checked.CONVERT_ROWS = checked._CHUNK = 5
step, steps = checked.CheckedBackend.convert_step, iter(range(1))
checked.CheckedBackend.convert_step = lambda self: [step(self) for _ in steps]

def save(replica):
    with replica.store.backend.snapshot() as view:
        assert view.ledger.unconverted["current"]
        chunks = write_snapshot(view, describe(view, 1, 1))
        pathlib.Path(snapshot).write_bytes(b"".join(chunks))

with revstore.open(directory) as store:
    for key in ("\\0before the cursor", "~after the cursor") * 2:
        store.put(key, "new")
        store.sync()
    store.backup(backup)
with revstore.open(directory) as store:
    store.run(save)
"""
ENDLESS_CONVERSION = """
import sys
from revstore.cli.main import main
from revstore_member.state.migrations import format_2

def convert(engine, on_batch):
    while True:
        on_batch()

format_2.convert = convert
sys.exit(main(sys.argv[1:]))
"""


def old_data(release, backend="lmdb"):
    return DATA / release / f"embedded-{backend}-closed.tar.gz"


@pytest.mark.sample(f"{LAST_TO_CONVERT_IN_FLUSHES}-lmdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("release", [FIRST_WITH_CHECKSUMS, LAST_TO_CONVERT_IN_FLUSHES])
def test_store_that_a_release_left_half_converted(release, backend, tmp_path):
    """It, its snapshot and every tool's copy have what that release saw."""
    directory = released_data.unpack(old_data(FORMAT_2, backend), tmp_path)
    source, backup, snapshot = (tmp_path / name for name in ("src", "db", "snapshot"))
    *environment, _ = run_release(release, source)
    python = [*environment, sys.executable]
    run_command(*python, "-c", HALF_CONVERT, directory, backup, snapshot)
    revstore.restore(backup, tmp_path / "restored", exact_revisions=True)
    with revstore.open(tmp_path / "restored") as store:
        wanted = contents(store)

    (empty := tmp_path / "follower").mkdir()
    plugins, before = PluginManager(), digest(directory)
    saved = salvage(directory, make_settings(tmp_path / "salvaged"), plugins)
    assert (saved.report.problems, saved.losses) == ([], [])
    assert saved.report.has_old_rows
    assert digest(directory) == before
    migrate(directory, make_settings(tmp_path / "migrated"), plugins)
    with closing(open_backend(backend, directory / "member" / backend)) as engine:
        assert migrations.is_due(engine)
        migrations.migrate(engine)
        with closing(open_backend(backend, empty)) as follower:
            with closing(Installation(follower, snapshot.open("rb"))) as installation:
                while not installation.step():
                    pass
            rows = harness.contents(follower, ROW_KEYSPACES)
        assert rows == harness.contents(engine, ROW_KEYSPACES)
    for copy in (directory, tmp_path / "salvaged", tmp_path / "migrated"):
        check_embedded(copy, {"contents": wanted})


@pytest.mark.parametrize("release", [FORMAT_1, FORMAT_2])
def test_offline_commands_take_old_rows(release, tmp_path):
    """``migrate`` converts only its copy, and ``defrag`` the directory itself."""
    directory = released_data.unpack(archive := old_data(release), tmp_path)
    migrate(directory, make_settings(tmp_path / "new"), PluginManager())
    with closing(open_backend("lmdb", directory / "member" / "lmdb")) as engine:
        assert migrations.is_due(engine)
    defragment(directory, PluginManager())
    for copy in (directory, tmp_path / "new"):
        check_embedded(copy, expected(archive))


def test_refused_start_converts_nothing(tmp_path, monkeypatch):
    """The earlier release can still use the directory."""
    directory = released_data.unpack(old_data(FORMAT_1), tmp_path)
    monkeypatch.setattr(ClusterState, "is_outdated", lambda _: True)
    with pytest.raises(revstore.errors.OutdatedError):
        revstore.open(directory)
    with closing(open_backend("lmdb", directory / "member" / "lmdb")) as engine:
        assert not engine._is_padded
        with engine.snapshot() as view:
            assert oldest_format(view) == 1


def test_sharing_processes_see_the_progress(tmp_path, monkeypatch):
    """They would otherwise give up on a long conversion."""
    directory = released_data.unpack(archive := old_data(FORMAT_2), tmp_path)
    use_small_batches(monkeypatch.setattr)
    reports = []
    monkeypatch.setattr(SharedFiles, "report_progress", lambda _: reports.append(1))
    with revstore.open(directory, shared=True) as store:
        assert len(reports) > 10
        assert contents(store) == expected(archive)["contents"]


def test_signal_stops_a_conversion(tmp_path):
    """The server exits cleanly, without waiting for the end."""
    directory = released_data.unpack(
        DATA / FORMAT_2 / "server-lmdb-killed.tar.gz", tmp_path
    )
    command = [sys.executable, "-c", ENDLESS_CONVERSION, "serve"]
    command += [f"--data-dir={directory}", "--listen-client-urls=unix://client.sock"]
    command += ["--advertise-client-urls=unix://client.sock"]
    command += ["--listen-peer-urls=unix://peer.sock"]
    with subprocess.Popen(
        command, cwd=tmp_path, stderr=subprocess.PIPE, text=True
    ) as server:
        assert any("converting the store" in line for line in server.stderr)
        server.terminate()
        log = server.stderr.read()
    assert server.returncode == 0, log


@pytest.mark.sample(f"lmdb-{FORMAT_1}")
@pytest.mark.parametrize("release", [FORMAT_1, FORMAT_2])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_full_disk_loses_nothing(release, backend, tmp_path, monkeypatch, caplog):
    """Each start gets a little more room, until one has finished the conversion."""
    disk, archive = tmp_path / "disk", old_data(release, backend)
    if not mount_tmpfs(disk, 16):
        pytest.skip("not permitted to mount a file system")
    use_small_batches(monkeypatch.setattr)
    caplog.set_level(logging.INFO, "revstore")
    try:
        directory = released_data.unpack(archive, disk)
        for unused in directory.rglob("lock.mdb"):
            unused.unlink()  # The first start would delete it, and so have room.
        ballast, errors = disk / "ballast", []
        with ballast.open("wb", buffering=0) as file:
            size = file.write(bytes(16 << 20))
        while "finished converting the store" not in caplog.text:
            os.truncate(ballast, size := size - (16 << 10))
            try:
                revstore.open(directory).close()
            except StorageError as error:
                errors.append(error)
        ballast.unlink()
        assert errors
        assert not any(isinstance(e, revstore.errors.CorruptionError) for e in errors)
        if backend == "lmdb":
            assert any("Nothing is lost" in f"{error}" for error in errors)
        check_embedded(directory, expected(archive))
    finally:
        subprocess.run(["umount", "-l", disk], check=True)
