"""A directory lock is exclusive and freed when its owner exits, even after a fork."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from revstore.common.directory_lock import DirectoryLock
from revstore.errors import LockedError

OWNER_SCRIPT = """
import os, signal, sys
from pathlib import Path
from revstore.common.directory_lock import DirectoryLock
lock = DirectoryLock(Path(sys.argv[1]))
if not os.fork():
    print(os.getpid(), flush=True)
    os.close(1)
    sys.stdin.read()  # until the test closes it
    os._exit(0)
signal.pause()
"""


def test_second_owner_is_rejected(tmp_path: Path) -> None:
    """The error names the owning process; releasing frees the lock."""
    lock = DirectoryLock(tmp_path / "lock")
    for _ in range(2):
        with pytest.raises(LockedError, match=rf"this process \(pid {os.getpid()}\)"):
            DirectoryLock(tmp_path / "lock")
    lock.release()
    lock.release()
    DirectoryLock(tmp_path / "lock").release()


def test_only_one_thread_gets_the_lock(tmp_path: Path) -> None:
    """When threads race, exactly one wins and the others get LockedError."""
    barrier = threading.Barrier(8)

    def acquire(_: int) -> DirectoryLock | None:
        barrier.wait()
        with suppress(LockedError):
            return DirectoryLock(tmp_path / "lock")
        return None

    with ThreadPoolExecutor(8) as pool:
        (winner,) = filter(None, pool.map(acquire, range(8)))
    winner.release()


def test_children_do_not_inherit_the_lock(tmp_path: Path) -> None:
    """The lock is released when its owner dies, even if a forked child lives on."""
    file = tmp_path / "lock"
    command = [sys.executable, "-c", OWNER_SCRIPT, str(file)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as owner:
        assert owner.stdout is not None
        child = int(owner.stdout.readline())
        with pytest.raises(LockedError, match=f"another process .pid {owner.pid}"):
            DirectoryLock(file)
        owner.send_signal(signal.SIGKILL)
        owner.wait()
        os.kill(child, 0)
        DirectoryLock(file).release()


def test_lock_file_removed_during_acquire(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the owner removes the file after we open it, we lock a new file."""
    file = tmp_path / "lock"
    first = DirectoryLock(file)
    real_open = os.open

    def open_late(*args: object, **kwargs: object) -> int:
        handle = real_open(*args, **kwargs)  # type: ignore[arg-type]  # passed through
        monkeypatch.setattr(os, "open", real_open)
        first.release(remove=True)
        return handle

    monkeypatch.setattr(os, "open", open_late)
    second = DirectoryLock(file)
    assert file.exists()
    with pytest.raises(LockedError):
        DirectoryLock(file)
    second.release()
