"""Simulate other platforms by removing the system calls they lack."""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from pathlib import Path

import pytest

from tests.directory.kills import put_once
from tests.replica.virtual import VirtualShell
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
