"""Creating a data directory is atomic."""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from revstore.errors import ConfigError, PluginError, RevstoreError, StorageError
from revstore_member.replica.startup.datadir import MANIFEST, UNFINISHED, has_data
from tests.plugins.member.directory.kills import LOG, open_and_close, put_once
from tests.support.members.virtual_shell import VirtualShell
from tests.support.process import run_command

BACKENDS = ["lmdb", "rocksdb", "memory"]
CALLS = ("open", "mkdir", "write", "pwrite", "fsync", "fdatasync", "posix_fallocate")
CALLS_MAX = 200


def listing(path: Path) -> list[str]:
    """List a directory recursively."""
    return sorted(str(entry.relative_to(path)) for entry in path.rglob("*"))


def try_open(shell: VirtualShell, path: Path, **options: Any) -> StorageError | None:
    """Open a member and return the error, or None on success."""
    try:
        shell.open(path, **options)
    except StorageError as error:
        return error
    return None


class FullDisk:
    """Injects ENOSPC into system calls, starting with call number ``at``."""

    def __init__(self, patch: pytest.MonkeyPatch, at: int, *, once: bool) -> None:
        self.count = 0
        self._at, self._once = at, once
        for name in vars(os).keys() & CALLS:
            patch.setattr(os, name, self._failing(getattr(os, name)))

    def _failing(self, call: Callable[..., Any]) -> Callable[..., Any]:
        def failing(*args: Any, **kwargs: Any) -> Any:
            self.count += 1
            if self.count == self._at or (self.count > self._at and not self._once):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return call(*args, **kwargs)

        return failing


@pytest.mark.slow
@pytest.mark.sample("True-lmdb", "False-rocksdb")
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("once", [True, False])
def test_disk_full_at_any_system_call(tmp_path: Path, backend: str, once: bool) -> None:
    """The error reports the full disk, and a later attempt succeeds."""
    options = {"backend": backend, "wal": LOG}
    for at in range(1, CALLS_MAX):
        path = tmp_path / str(at)
        options["wal_dir"] = path / "log"
        path.mkdir()
        (path / "notes").touch()
        shell = VirtualShell()
        with pytest.MonkeyPatch.context() as patch:
            disk = FullDisk(patch, at, once=once)
            error = try_open(shell, path / "a" / "data", **options)
        if error is None:
            shell.close()
            if disk.count < at:
                break
            continue  # This call is allowed to fail.
        assert "No space left on device" in str(error)
        if once and not has_data(path / "a" / "data"):
            assert listing(path) == ["notes"], f"call {at}"
        open_and_close(path / "a" / "data", **options)
    assert 10 < at < CALLS_MAX


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"backend": "lmbd"}, PluginError),
        ({"initial_cluster": {"other": ("http://localhost:2380",)}}, ConfigError),
        ({"auth_token": "jwt,sign-method=none"}, ConfigError),
    ],
)
@pytest.mark.parametrize("exists", [True, False])
def test_invalid_options_leave_nothing_behind(
    tmp_path: Path, options: dict[str, Any], error: type[RevstoreError], exists: bool
) -> None:
    """An invalid option is not recorded in the directory."""
    path = tmp_path / "some" / "data"
    if exists:
        path.mkdir(parents=True)
    before = listing(tmp_path)
    with pytest.raises(error):
        open_and_close(path, **options)
    assert listing(tmp_path) == before
    open_and_close(path, backend="lmdb")


@pytest.mark.slow
@pytest.mark.sample("lmdb")
@pytest.mark.parametrize("backend", BACKENDS)
def test_kill_at_any_line_of_the_first_open(
    tmp_path: Path, backend: str, long_run: bool
) -> None:
    """The next open removes the leftovers and starts over."""
    stride = 1 if long_run else 41
    command = [sys.executable, "-m", "tests.plugins.member.directory.kills"]
    assert int(run_command(*command, backend, stride, tmp_path)) > 100 // stride


def test_etcd_directory_is_left_alone(tmp_path: Path) -> None:
    """Data that revstore did not create is neither opened nor removed."""
    (tmp_path / "member" / "snap").mkdir(parents=True)
    before = listing(tmp_path)
    with pytest.raises(ConfigError, match="not created by revstore"):
        open_and_close(tmp_path)
    assert listing(tmp_path) == before


def test_cleanup_preserves_another_stores_wal(tmp_path: Path) -> None:
    """After an interrupted creation, another store may have taken the WAL path."""
    first, second, log = (tmp_path / name for name in ("one", "two", "log"))
    open_and_close(first, wal_dir=log)
    (first / MANIFEST).rename(first / UNFINISHED)
    for file in log.iterdir():
        file.unlink()
    assert put_once(second, wal_dir=log) == 2
    with pytest.raises(ConfigError, match="is not empty"):
        open_and_close(first, wal_dir=log)
    assert put_once(second, wal_dir=log) == 3


def test_foreign_wal_is_rejected(tmp_path: Path) -> None:
    """Two members whose log directories are swapped do not start."""
    for name in ("one", "two"):
        open_and_close(tmp_path / name, wal_dir=tmp_path / f"log-{name}")
    with pytest.raises(ConfigError, match="belongs to another data"):
        open_and_close(tmp_path / "one", wal_dir=tmp_path / "log-two")


def test_foreign_backend_is_rejected(tmp_path: Path) -> None:
    """A partial restore would replay the WAL on top of unrelated data."""
    for name in ("one", "two"):
        open_and_close(tmp_path / name, backend="lmdb")
    engine = Path("member/lmdb")
    (tmp_path / "one" / engine).rename(tmp_path / "before")
    shutil.copytree(tmp_path / "two" / engine, tmp_path / "one" / engine)
    with pytest.raises(ConfigError, match="copied from another data directory"):
        open_and_close(tmp_path / "one", backend="lmdb")
    shutil.rmtree(tmp_path / "one" / engine)
    open_and_close(tmp_path / "one", backend="lmdb")


def test_unmounted_wal_is_detected(tmp_path: Path) -> None:
    """A member whose WAL directory is missing does not start with an empty one."""
    open_and_close(tmp_path / "data", wal_dir=tmp_path / "log")
    with pytest.raises(ConfigError, match=r"originally in .*/log\)"):
        open_and_close(tmp_path / "data")
    (tmp_path / "log").rename(tmp_path / "moved")
    with pytest.raises(ConfigError, match="mount the log"):
        open_and_close(tmp_path / "data", wal_dir=tmp_path / "log")
    open_and_close(tmp_path / "data", wal_dir=tmp_path / "moved")


@pytest.mark.parametrize("subpath", [".", "..", "member", "member/memory"])
def test_overlapping_wal_directory_is_rejected(tmp_path: Path, subpath: str) -> None:
    """The WAL never shares a directory with other files."""
    data = tmp_path / "data"
    log = (data / subpath).resolve()
    with pytest.raises(ConfigError, match="overlap"):
        open_and_close(data, wal_dir=log)
    assert listing(tmp_path) == []
