"""Simulate other platforms by removing the system calls they lack."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.replica.virtual import VirtualShell

F_FULLFSYNC = 51

WINDOWS = """
import os, sys
from pathlib import Path
sys.modules["fcntl"] = None
for name in ("fdatasync", "posix_fallocate", "pread", "pwrite", "fork", "register_at_fork",
             "O_CLOEXEC", "O_DIRECTORY"):
    delattr(os, name)
import revstore, revstore.client
from revstore.client import connect, connect_sync
for name in ("new", "old"):
    try:
        revstore.open(Path(sys.argv[1]) / name)
    except revstore.RevstoreError as error:
        print(error)
"""


def put_and_reopen(path: Path, backend: str) -> None:
    """Check that a write survives reopening."""
    for expected in (2, 3):
        shell = VirtualShell()
        shell.open(path, backend=backend)
        shell.settle()
        shell.put(b"k")
        shell.settle()
        assert shell.replica.store.revision == expected
        shell.close()


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_macos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, backend: str) -> None:
    """macOS has no fdatasync or fallocate; syncs must flush the drive's cache."""
    full_syncs: list[int] = []

    def fake_fcntl(handle: int, command: int, argument: object = 0) -> int:
        assert command == F_FULLFSYNC
        os.fsync(handle)
        full_syncs.append(handle)
        return 0

    monkeypatch.delattr(os, "fdatasync")
    monkeypatch.delattr(os, "posix_fallocate")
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
    put_and_reopen(tmp_path / "two", backend)


@pytest.mark.parametrize("code", [errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS])
def test_file_system_without_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """NFS, ZFS and others reject fallocate with different error codes."""

    def unsupported(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "posix_fallocate", unsupported)
    put_and_reopen(tmp_path, "lmdb")


def test_windows(tmp_path: Path) -> None:
    """open() fails with a one-line error and creates nothing; the client imports."""
    (tmp_path / "old").mkdir()
    command = [sys.executable, "-c", WINDOWS, str(tmp_path)]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    lines = result.stdout.splitlines()
    assert len(lines) == 2
    assert all("on Linux and macOS" in line for line in lines)
    assert [entry.name for entry in tmp_path.rglob("*")] == ["old"]
