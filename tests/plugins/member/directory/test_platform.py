"""Simulate other platforms by removing the system calls they lack."""

from __future__ import annotations

import errno
import fcntl
import os
import platform
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from revstore.common.witness import WITNESS_NAME
from revstore.errors import StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from tests.plugins.member.directory.kills import put_once
from tests.support.members.virtual_shell import VirtualShell
from tests.support.process import run_command

F_FULLFSYNC = 51

WINDOWS_SCRIPT = """
import os, sys
from pathlib import Path
sys.modules["fcntl"] = None
for name in ("fdatasync", "posix_fallocate", "pread", "pwrite", "fork",
             "register_at_fork", "O_CLOEXEC", "O_DIRECTORY"):
    vars(os).pop(name, None)
import revstore, revstore.client
from revstore.client import connect, connect_sync
for name in ("new", "old"):
    try:
        revstore.open(Path(sys.argv[1]) / name)
    except revstore.RevstoreError as error:
        print(error)
"""


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, backend: str) -> None:
    """macOS has no fdatasync or fallocate; syncs must flush the drive's cache."""
    full_syncs: list[int] = []

    def fake_fcntl(handle: int, command: int, argument: object = 0) -> int:
        assert command == F_FULLFSYNC
        os.fsync(handle)
        full_syncs.append(handle)
        return 0

    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", fake_fcntl)
    shell = VirtualShell()
    shell.open(tmp_path / "one")
    shell.settle()
    before = len(full_syncs)
    shell.put(b"k")
    shell.settle()
    assert len(full_syncs) == before + 1
    shell.close()
    assert [put_once(tmp_path / "two", backend=backend) for _ in range(2)] == [2, 3]


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS])
def test_file_system_without_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """NFS, ZFS and others reject fallocate with different error codes."""

    def unsupported(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "posix_fallocate", unsupported, raising=False)
    assert [put_once(tmp_path, backend="lmdb") for _ in range(2)] == [2, 3]


@pytest.mark.slow
def test_windows(tmp_path: Path) -> None:
    """open() fails cleanly and creates no files; the client is still importable."""
    (tmp_path / "old").mkdir()
    lines = run_command(sys.executable, "-c", WINDOWS_SCRIPT, tmp_path).splitlines()
    assert len(lines) == 2
    assert all("requires Linux or macOS" in line for line in lines)
    assert [entry.name for entry in tmp_path.rglob("*")] == ["old"]


@pytest.mark.parametrize("ingests", [False, True])
def test_rocksdb_needs_a_full_sync_on_macos(tmp_path, monkeypatch, ingests):
    """A batch is neither reported nor witnessed as durable until the drive has it."""

    def failing_drive(handle, command):
        assert command == F_FULLFSYNC
        raise OSError(errno.EIO, "the drive's cache is stuck")

    if ingests:
        monkeypatch.setattr("revstore_rocksdb.ingest.ROWS_MIN", 1)
    batch = WriteBatch()
    batch.keyspace("rows").puts = [(b"k", b"v")]
    with closing(
        PluginManager().make_backend("rocksdb", tmp_path, ["rows"])
    ) as backend:
        monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
        monkeypatch.setattr(fcntl, "fcntl", failing_drive)
        monkeypatch.setattr("revstore_rocksdb.engine.IS_MACOS", True)
        with pytest.raises(StorageError, match="stuck"):
            backend.write(batch, Durability.SYNC)
    assert not (tmp_path / WITNESS_NAME).exists()


OLD_PROCESSOR_SCRIPT = """
import sys
import revstore
from revstore_member.state.snapshot.format import arrow, require_arrow
if sys.argv[1] == "pretend":
    sys.modules["revstore.common.extras"]._lacks_sse42 = lambda: True
with revstore.open(":memory:") as store:
    store.put("key", "value")
    parquet = lambda: __import__("revstore_commands.ctl.transfer.parquet")
    for use in (require_arrow, arrow, store.to_arrow, parquet):
        try:
            use()
        except revstore.RevstoreError as error:
            print(error)
assert "pyarrow" not in sys.modules
"""


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["pretend", "emulate"])
def test_processor_without_sse42(mode):
    """A store works, and each use of pyarrow is refused before it is imported."""
    emulator = ["qemu-x86_64", "-cpu", "kvm64"] if mode == "emulate" else []
    if emulator and platform.machine() != "x86_64":
        pytest.skip("needs x86-64")
    if emulator and not shutil.which(emulator[0]):
        pytest.skip("needs qemu-user")
    text = run_command(*emulator, sys.executable, "-c", OLD_PROCESSOR_SCRIPT, mode)
    assert text.count("needs SSE4.2") == 4
