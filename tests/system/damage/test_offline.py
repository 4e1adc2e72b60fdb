"""The offline commands neither lose data nor pass off a part as the whole."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import msgspec
import pytest

import revstore
from revstore.errors import (
    ConfigError,
    CorruptionError,
    DivergedError,
    OutdatedError,
    StorageError,
)
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore_commands.offline.check import check
from revstore_commands.offline.defragment import defragment
from revstore_commands.offline.migrate import migrate
from revstore_commands.offline.restore import restore_snapshot
from revstore_commands.offline.salvage import Salvage, salvage
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.damage.notes import (
    Contacts,
    find_known_damage,
    note_damage,
)
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.datadir import has_data
from revstore_member.state.mvcc import tables
from revstore_member.state.requests import Tag
from tests.support.faults.damage import digest, flip_pattern
from tests.support.faults.tmpfs import mount_tmpfs
from tests.support.members.repairs import announced, replace_files, set_aside_until
from tests.support.members.virtual_cluster import UNSYNCED_LOG, VirtualCluster
from tests.support.members.virtual_shell import VirtualShell
from tests.system.damage.small_store import HOSTILE_KEY, PAIRS, create, read

pytestmark = pytest.mark.slow

PLUGINS = PluginManager()
SMALL_LOG = PluginChoice("segment", {"segment_bytes": 1 << 16})


def settings(path: Path) -> MemberSettings:
    return MemberSettings(data_dir=path, backend=PluginChoice("lmdb"), wal=SMALL_LOG)


def save(path: Path) -> Salvage:
    return salvage(path, settings(path.with_name("new")), PLUGINS)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return create(tmp_path / "data")


@pytest.mark.parametrize("backend", ["lmdb", "memory"])
def test_unfinished_rebuild_is_not_intact(tmp_path: Path, backend: str) -> None:
    """A member that has yet to catch up is reported, and one that has is not."""
    with VirtualCluster(tmp_path, backends={"c": backend}) as cluster:
        cluster.settle()
        cluster.elect("a")
        announced(cluster)["a"].write(b"x")
        member = cluster["c"]
        replace_files(member)
        member.close()
        saved = save(member.path)
        assert "has not finished its repair" in saved.report.problems[0]
        assert str(member.path / files.DAMAGED) in saved.losses[0]
        member.start()
        cluster.until(lambda: not member.replica.rebuild.active)
        member.crash()
        assert check(member.path, PLUGINS).problems == []


@pytest.mark.parametrize("step", [1, 8, 100])
def test_directory_that_is_being_set_aside(data: Path, step: int) -> None:
    """No command reads a part of it, or writes data that the next start would move."""
    with revstore.open(data) as store:
        store.backup(backup := data.with_name("backup"))
    is_done = set_aside_until(step, data, None)
    before = digest(data)
    commands = [
        lambda: check(data, PLUGINS),
        lambda: save(data),
        lambda: defragment(data, PLUGINS),
        lambda: migrate(data, settings(data.with_name("new")), PLUGINS),
    ]
    if not is_done:
        commands.append(lambda: revstore.restore(backup, data))
    for command in commands:
        with pytest.raises(ConfigError, match=r"a repair|already contains"):
            command()
    assert digest(data) == before


@pytest.mark.parametrize("rolled_back", [False, True])
def test_lost_log_is_a_loss(data: Path, rolled_back: bool) -> None:
    """Regression: without a log to go on, salvage claimed to have lost nothing."""
    log = data / "member" / "wal"
    older = shutil.copytree(log, data.with_name("older"))
    with revstore.open(data) as store:
        store.put("later", "1")
    for file in [*log.glob("*.wal"), log / "durable"]:
        file.unlink()
    if rolled_back:
        shutil.copytree(older, log, dirs_exist_ok=True)
    assert "log entries after" in save(data).losses[0]
    assert b"later" in read(data.with_name("new"))


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("alarm", ["NOSPACE", "CORRUPT"])
def test_rejected_write_stays_rejected(
    tmp_path: Path, alarm: str, is_flushed: bool
) -> None:
    """A write that an alarm rejected is in the log, but salvage does not apply it."""
    shell = VirtualShell(tmp_path / "data")
    shell.serve(backend="lmdb", wal=PluginChoice("segment", UNSYNCED_LOG))
    shell.wait(shell.put(b"accepted"))
    request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm=alarm)
    shell.wait(shell.propose(Tag.ALARM, request))
    if is_flushed:
        shell.replica.store.flushes.flush(sync=True)
    assert isinstance(shell.wait(shell.put(b"rejected")), Exception)
    shell.crash()
    assert save(shell.path).losses == []
    with revstore.open(tmp_path / "new") as store:
        store.put("new", "1")
        assert [pair.key for pair in store.range(prefix="")] == [b"accepted", b"new"]


def test_migration_keeps_what_the_member_knows(data: Path) -> None:
    """A repair still asks the right peers."""
    contacts, new = Contacts(1, 2, ()), data.with_name("new")
    files.RepairFiles(data).write_note(layout.CONTACTS, msgspec.json.encode(contacts))
    migrate(data, settings(new), PLUGINS)
    assert files.read_contacts(new) == contacts


NOTES = {
    "outdated": (layout.OUTDATED, "", "outdated"),
    "outdated in an older release": (layout.SUSPECT, OutdatedError("x"), "outdated"),
    "diverged": (layout.DIVERGED, "entry 7 differs", "diverged"),
}


@pytest.mark.parametrize("note", NOTES)
def test_every_command_honours_a_restriction(data: Path, note: str) -> None:
    """The note alone counts: a kill leaves no row, and damage can destroy it."""
    name, text, word = NOTES[note]
    (data / name).write_text(f"{text}")
    defragment(data, PLUGINS)
    with pytest.raises(CorruptionError, match=f"(?s){word}: .*--salvage"):
        migrate(data, settings(moved := data.with_name("moved")), PLUGINS)
    assert not has_data(moved)
    assert [word in text for text in check(data, PLUGINS).problems] == [True]
    with pytest.raises(StorageError, match=f"{word}( records|\\.)"):
        revstore.open(data)
    os.truncate(data / "member/lmdb/data.mdb", 10_000)
    saved = save(data)
    assert word in saved.report.shortfall
    assert saved.report.shortfall in saved.losses
    assert read(data.with_name("new"))


@pytest.mark.parametrize("note", NOTES)
def test_restriction_ends_with_its_log(tmp_path: Path, note: str) -> None:
    """A note applies neither to a new log nor after ``--force-new-cluster``."""
    name, text, _ = NOTES[note]
    with VirtualCluster(tmp_path, backends={"c": "lmdb"}) as cluster:
        cluster.settle()
        member = cluster["c"]
        member.close()
        (member.path / name).write_text(f"{text}")
        with pytest.raises((OutdatedError, DivergedError)):
            member.start()
        member.start(force_new_cluster=True)
        member.crash()
        member.start()
    (new := tmp_path / "new").mkdir()
    (new / name).write_text(f"{text}")
    for _ in range(2):
        revstore.open(new).close()


def test_restore_forgets_what_the_old_member_knew(data: Path) -> None:
    """Files that are left of the directory's former member do not apply to the new."""
    with revstore.open(data) as store:
        store.backup(backup := data.with_name("backup"))
    files.RepairFiles(data).write_note(
        layout.CONTACTS,
        msgspec.json.encode(Contacts(1, 2, ("http://old:2380",))),
    )
    note_damage(
        files.RepairFiles(data), DivergedError("entry 7 differs"), was_serving=False
    )
    files.RepairFiles(data, None, "lmdb").set_aside(keep_log=False)
    revstore.restore(backup, data)
    assert not find_known_damage(files.RepairFiles(data), settings(data))
    assert files.read_contacts(data) is None


def test_migration_does_not_hide_a_lost_row(data: Path) -> None:
    """The copy gets new checksums, so the source must be verified first."""
    engine = PLUGINS.make_backend("lmdb", data / "member" / "lmdb", tables.KEYSPACES)
    batch = WriteBatch()
    batch.delete_range(tables.LEASE, b"", None)
    engine.write(batch, Durability.SYNC)
    engine.close()
    with pytest.raises(CorruptionError):
        migrate(data, settings(data.with_name("new")), PLUGINS)


def test_migration_into_the_source(data: Path) -> None:
    """The copy may be next to the source's files, but not among them."""
    with pytest.raises(ConfigError, match="is inside"):
        migrate(data, settings(data / "member/lmdb/new"), PLUGINS)
    migrate(data, settings(data / "new"), PLUGINS)
    assert (data / "new" / "revstore.json").exists()


def test_damaged_member_does_not_become_a_cluster(tmp_path: Path) -> None:
    """``--force-new-cluster`` verifies the rows before it removes the other members."""
    with VirtualCluster(tmp_path, backends={"c": "lmdb"}) as cluster:
        cluster.settle()
        cluster.elect("a")
        for number in range(6):  # A small keyspace is verified when it is first read.
            cluster["a"].write(b"key %d" % number, b"value %d" % number)
        cluster.advance(0.2)
        member = cluster["c"]
        member.close()
        flip_pattern(member.path / "member/lmdb/data.mdb", b"value 3")
        before = digest(member.path)
        with pytest.raises(CorruptionError):
            member.start(force_new_cluster=True)
        assert digest(member.path) == before


@pytest.mark.parametrize("command", ["migrate", "restore", "salvage", "defragment"])
def test_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """With ever more space, each attempt fails cleanly until one has all the data."""
    disk = tmp_path / "disk"
    if not mount_tmpfs(disk, 32):
        pytest.skip("not permitted to mount a file system")
    try:
        data, new, backup = create(disk / "data"), disk / "new", tmp_path / "backup"
        with revstore.open(data) as store:
            store.backup(backup)
        expected = read(data)
        if command == "salvage":
            flip_pattern(data / "member/lmdb/data.mdb", PAIRS[HOSTILE_KEY])
            del expected[HOSTILE_KEY]
        monkeypatch.setattr(tempfile, "tempdir", str(disk))
        run = {
            "migrate": lambda: migrate(data, settings(new), PLUGINS),
            "restore": lambda: restore_snapshot(backup, settings(new), PLUGINS),
            "salvage": lambda: save(data),
            "defragment": lambda: defragment(data, PLUGINS),
        }[command]
        ballast, size, free = disk / "ballast", shutil.disk_usage(disk).free, 0
        ballast.write_bytes(bytes(size))
        while True:
            try:
                run()
                break
            except (StorageError, OSError):
                assert not has_data(new)
            free = free * 3 // 2 + 4096
            os.truncate(ballast, size - free)
        assert free
        ballast.unlink()
        result = (data if command == "defragment" else new), tmp_path / "result"
        assert read(shutil.copytree(*result)) == expected
    finally:
        subprocess.run(["umount", "-l", str(disk)], check=True)
