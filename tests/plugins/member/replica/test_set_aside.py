"""Damaged files are set aside whole, whenever the process dies."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import msgspec
import pytest

import revstore
from revstore.errors import ConfigError, LockedError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.check import check
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.damage.notes import Contacts
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.datadir import DataDir, has_data
from tests.support.faults.damage import digest
from tests.support.faults.tmpfs import mount_tmpfs
from tests.support.members.repairs import BACKEND, set_aside_until
from tests.support.members.virtual_cluster import UNSYNCED_LOG
from tests.support.members.virtual_shell import VirtualShell

LOG = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 4096})


def write(data_dir: Path, wal_dir: Path | None, value: bytes) -> None:
    shell = VirtualShell(data_dir)
    shell.serve(wal=LOG, wal_dir=wal_dir, backend=BACKEND)
    shell.wait(shell.put(b"k", value))
    shell.close()


def read(data_dir: Path, wal_dir: Path | None) -> bytes | None:
    shell = VirtualShell(data_dir)
    row = shell.serve(wal=LOG, wal_dir=wal_dir, backend=BACKEND).store.get(b"k")
    shell.close()
    return row


@pytest.fixture
def mount() -> Iterator[Callable[[Path], None]]:
    mounted: list[Path] = []

    def mount(path: Path) -> None:
        if not mount_tmpfs(path, 64):
            pytest.skip("not permitted to mount a file system")
        mounted.append(path)
        (path / "lost+found").mkdir()

    yield mount
    for path in mounted:
        subprocess.run(["umount", "-l", str(path)], check=True)


def relocate(part: Path, how: str, disk: Path, mount: Callable[[Path], None]) -> None:
    """Move a directory's files to another place, as an operator would."""
    old = part.rename(disk.with_name("old"))
    if how != "near link":
        mount(part if how == "mount" else disk)
    if how != "mount":
        disk.mkdir(exist_ok=True)
        if how != "flag":
            part.symlink_to(disk)
    shutil.copytree(old, disk if how == "flag" else part, dirs_exist_ok=True)
    shutil.rmtree(old)


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize(
    ("part", "how"),
    [
        ("member", "plain"),
        ("member", "mount"),
        ("member", "link"),
        ("member/wal", "flag"),
        ("member/wal", "mount"),
        ("member/wal", "link"),
        ("member/wal", "near link"),
        ("member/lmdb", "mount"),
    ],
)
def test_interrupted_at_every_step(
    tmp_path: Path, mount: Callable[[Path], None], long_run: bool, part: str, how: str
) -> None:
    """The data is in place or being set aside, and only the latest copy is kept.

    The new files are on the same disks as the old ones.
    """
    data_dir, disk = tmp_path / "data", tmp_path / "disk"
    wal_dir = disk if how == "flag" else None
    write(data_dir, None, b"first")
    if how != "plain":
        relocate(data_dir / part, how, disk, mount)
    place = wal_dir or data_dir / part
    location = place.resolve(), place.stat().st_dev
    files.RepairFiles(data_dir, wal_dir, BACKEND).set_aside(keep_log=False)
    kept = data_dir / files.DAMAGED
    for step in count(0, 1 if long_run or how in ("plain", "flag") else 9):
        value = b"value %d" % step
        write(data_dir, wal_dir, value)
        assert (place.resolve(), place.stat().st_dev) == location
        is_done = set_aside_until(step, data_dir, wal_dir)
        if not files.is_set_aside(data_dir):
            assert read(data_dir, wal_dir).endswith(value)
        for _ in range(2):
            files.RepairFiles(data_dir, wal_dir, BACKEND).set_aside(keep_log=False)
        assert files.is_set_aside(data_dir)
        assert not has_data(data_dir)
        DataDir(data_dir, wal_dir, BACKEND, "segment").close()  # A failed start.
        assert files.is_set_aside(data_dir)
        assert read(kept, None).endswith(value)
        for name in ("revstore.json", "manifest.spare", "data.mdb", "durable"):
            assert sum(name in names for *_, names in os.walk(tmp_path)) == 1
        if is_done:
            break
    assert step > 5
    assert check(kept, PluginManager()).problems == []


def test_embedded_store_does_not_start_empty(tmp_path: Path) -> None:
    """A directory whose files were set aside is not mistaken for a new one."""
    write(tmp_path / "data", None, b"first")
    files.RepairFiles(tmp_path / "data", None, BACKEND).set_aside(keep_log=False)
    with pytest.raises(ConfigError, match="a repair has moved it"):
        revstore.open(tmp_path / "data")


def test_open_directory_is_left_alone(shell: VirtualShell) -> None:
    """A second process cannot take the files of a running member."""
    shell.serve(wal=LOG)
    before = digest(shell.path)
    with pytest.raises(LockedError):
        files.RepairFiles(shell.path, None, "memory").set_aside(keep_log=False)
    assert digest(shell.path) == before


@pytest.mark.parametrize("content", [b"", b"\xff\x00", b"[]", b'{"member_id": 1}'])
def test_damaged_contacts_are_ignored(tmp_path: Path, content: bytes) -> None:
    """Unreadable contacts count as missing, and are replaced."""
    (tmp_path / layout.CONTACTS).write_bytes(content)
    assert files.read_contacts(tmp_path) is None
    contacts = Contacts(2**64 - 1, 2, ("http://b:2380",))
    files.RepairFiles(tmp_path).write_note(
        layout.CONTACTS, msgspec.json.encode(contacts)
    )
    assert files.read_contacts(tmp_path) == contacts
