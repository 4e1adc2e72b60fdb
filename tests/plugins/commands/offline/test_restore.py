"""Restore is atomic and reports what is wrong with a bad file."""

from __future__ import annotations

import signal
import sys
from hashlib import sha256
from pathlib import Path

import pytest

import revstore
from revstore.errors import ConfigError, CorruptionError, StorageError
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.salvage import salvage
from revstore_library.embedded.settings import make_settings
from revstore_member.state.mvcc.rows.records import encode_kv
from revstore_member.state.mvcc.tables import log_key
from tests.support.process import run_command
from tests.support.stores.bolt import write

KILL_POINTS = (
    "revstore_member.backup.load.load_history",
    "revstore_member.backup.load.Alarms",
    "revstore_commands.offline.restore.add_member",
    "revstore_commands.offline.datadir.MemberBuilder.write_log",
    "revstore_wal.log.SegmentWal.save_snapshot",
    "revstore_commands.offline.datadir.DataDir.complete",
)
"""The restore process is killed when it calls one of these."""

RESTORE = """
import os, signal, sys
from unittest.mock import patch
from revstore.cli.main import main

file, target, point = sys.argv[1:]
with patch(point, lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)):
    main(["restore", file, "--data-dir", target])
"""


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of 100 keys."""
    directory = tmp_path_factory.mktemp("source")
    with revstore.open(directory / "data", backend="memory") as store:
        store.put_many([(f"key{number:03}", "value") for number in range(100)])
        store.backup(directory / "snapshot.db")
    return directory / "snapshot.db"


def revision_and_count(target: Path) -> tuple[int, int]:
    """Return the revision of a directory's last write and its number of keys."""
    with revstore.open(target) as store:
        return max(pair.mod_revision for pair in store.range()), store.count()


@pytest.mark.slow
@pytest.mark.sample(every=2)
@pytest.mark.parametrize("point", KILL_POINTS)
def test_killed_restore_can_be_retried(
    tmp_path: Path, snapshot: Path, point: str
) -> None:
    """After a kill at any point, the next restore starts over and succeeds."""
    target = tmp_path / "data"
    command = [sys.executable, "-c", RESTORE, snapshot, target, point]
    run_command(*command, status=-signal.SIGKILL)
    revstore.restore(snapshot, target)
    assert revision_and_count(target) == (2, 100)


def test_failed_restore_leaves_nothing_behind(
    tmp_path: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error or Ctrl-C leaves the directory unchanged."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("revstore_commands.offline.restore.add_member", interrupted)
    (tmp_path / "empty").mkdir()
    for target in (tmp_path / "new" / "data", tmp_path / "empty"):
        with pytest.raises(KeyboardInterrupt):
            revstore.restore(snapshot, target)
    assert list(tmp_path.rglob("*")) == [tmp_path / "empty"]


def test_existing_data_is_not_overwritten(tmp_path: Path, snapshot: Path) -> None:
    """A directory that contains data is rejected and left untouched."""
    with revstore.open(tmp_path / "data") as store:
        store.put("a", "1")
    with pytest.raises(ConfigError, match="already contains data"):
        revstore.restore(snapshot, tmp_path / "data")
    assert revision_and_count(tmp_path / "data") == (2, 1)


def test_invalid_backup_files_are_rejected(tmp_path: Path, snapshot: Path) -> None:
    """Each kind of bad file gets its own error, and no directory is created."""
    data = snapshot.read_bytes()
    middle = len(data) // 2
    other = tmp_path / "other"
    write({b"someone": [(b"else", b"1")]}, other)
    files = {
        "truncated": data[: middle - middle % 4096],
        "is corrupt: its SHA-256": data[:middle] + b"?" + data[middle + 1 :],
        "has no checksum at the end": data[:-32],
        "is not a bbolt database": b"SOMEFILE" + bytes(9000),
        "not from etcd v3": other.read_bytes(),
        "it is an empty file": b"",
    }
    for number, (message, content) in enumerate(files.items()):
        file = tmp_path / f"{number}.db"
        file.write_bytes(content)
        skip = "etcd v3" in message
        with pytest.raises(CorruptionError, match=message):
            revstore.restore(file, tmp_path / "data", skip_hash_check=skip)
    with pytest.raises(StorageError, match="No such file"):
        revstore.restore(tmp_path / "missing.db", tmp_path / "data")
    assert not (tmp_path / "data").exists()


PUT = encode_kv(b"a", 2, 3, 2, b"new", 0)
MALFORMED = {
    "text": (False, b"no row at all"),
    "zeros": (False, bytes(len(PUT))),
    "short value": (False, PUT[:-1]),
    "no revisions": (False, PUT[:3]),
    "zeros for a tombstone": (True, bytes(3)),
    "short tombstone": (True, b"\x0a\x02a"),
    "tombstone without a key": (True, b"\x2a\x01a"),
}


@pytest.mark.parametrize("damage", MALFORMED)
def test_malformed_row_is_refused_and_can_be_salvaged(
    tmp_path: Path, damage: str
) -> None:
    """etcd adds the checksum as it saves, so damage in its database passes that check.

    A restore used to succeed, and the key silently had its previous value.
    """
    deleted, row = MALFORMED[damage]
    history = [
        (log_key(2, 0, False), encode_kv(b"a", 2, 2, 1, b"old", 0)),
        (log_key(3, 0, deleted), row),
        (log_key(4, 0, False), encode_kv(b"b", 4, 4, 1, b"intact", 0)),
    ]
    write({b"key": history, b"meta": []}, file := tmp_path / "backup.db")
    file.write_bytes((data := file.read_bytes()) + sha256(data).digest())
    with pytest.raises(CorruptionError, match=r"revision 3 is malformed\n.*--salvage"):
        revstore.restore(file, tmp_path / "data")
    assert not (tmp_path / "data").exists()
    saved = salvage(file, make_settings(tmp_path / "saved"), PluginManager())
    assert len(saved.report.problems) == 1
    assert revision_and_count(tmp_path / "saved") == (4, 2)


def test_skip_hash_check_accepts_a_file_without_checksum(
    tmp_path: Path, snapshot: Path
) -> None:
    """``--skip-hash-check`` is for a database copied from a stopped etcd."""
    copied = tmp_path / "db"
    # A real database file has unused space at the end.
    copied.write_bytes(snapshot.read_bytes()[:-32] + bytes(1 << 20))
    revstore.restore(copied, tmp_path / "data", skip_hash_check=True)
    assert revision_and_count(tmp_path / "data") == (2, 100)
