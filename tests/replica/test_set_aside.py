"""Damaged files are set aside whole, whenever the process dies."""

from __future__ import annotations

import os
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from revstore.errors import LockedError
from revstore.replica.damage import files
from revstore.replica.settings import PluginChoice
from revstore.replica.startup.datadir import has_data
from tests.replica.cluster import UNSYNCED_LOG
from tests.replica.virtual import VirtualShell
from tests.support.damage import digest

LOG = PluginChoice("segment", {**UNSYNCED_LOG, "segment_bytes": 4096})


class Killed(BaseException):
    pass


def write(data_dir: Path, wal_dir: Path | None, value: bytes) -> None:
    shell = VirtualShell(data_dir)
    shell.serve(wal=LOG, wal_dir=wal_dir)
    shell.wait(shell.put(b"k", value))
    shell.close()


def read(data_dir: Path, wal_dir: Path | None) -> bytes | None:
    shell = VirtualShell(data_dir)
    row = shell.serve(wal=LOG, wal_dir=wal_dir).store.get(b"k")
    shell.close()
    return row


def set_aside_until(step: int, data_dir: Path, wal_dir: Path | None) -> bool:
    """Set the files aside, dying before a directory change; return True if done."""
    steps = count()

    def dying(function):
        def call(*args, **options):
            if next(steps) == step:
                raise Killed
            return function(*args, **options)

        return call

    changes = {name: dying(getattr(os, name)) for name in ("rename", "mkdir", "rmdir")}
    try:
        with patch.multiple(os, **changes):
            files.set_aside(data_dir, wal_dir)
    except Killed:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("separate_log", [False, True])
def test_interrupted_at_every_step(tmp_path: Path, separate_log: bool) -> None:
    """The data is in place or being set aside, and only the latest copy is kept."""
    data_dir, wal_dir = tmp_path / "data", tmp_path / "log" if separate_log else None
    write(data_dir, wal_dir, b"first")
    files.set_aside(data_dir, wal_dir)
    for step in count():
        value = b"value %d" % step
        write(data_dir, wal_dir, value)
        is_done = set_aside_until(step, data_dir, wal_dir)
        if not files.is_set_aside(data_dir):
            assert read(data_dir, wal_dir).endswith(value)
        for _ in range(2):
            kept = files.set_aside(data_dir, wal_dir)
        assert files.is_set_aside(data_dir)
        assert not has_data(data_dir)
        assert read(kept, wal_dir and wal_dir / files.DAMAGED_LOG).endswith(value)
        assert len(list(tmp_path.rglob("revstore.json"))) == 1
        if is_done:
            break
    assert step > 5


def test_open_directory_is_left_alone(shell: VirtualShell) -> None:
    """A second process cannot take the files of a running member."""
    shell.serve(wal=LOG)
    before = digest(shell.path)
    with pytest.raises(LockedError):
        files.set_aside(shell.path, None)
    assert digest(shell.path) == before


@pytest.mark.parametrize("content", [b"", b"\xff\x00", b"[]", b'{"member_id": 1}'])
def test_damaged_contacts_are_ignored(tmp_path: Path, content: bytes) -> None:
    """Unreadable contacts count as missing, and are replaced."""
    (tmp_path / files.CONTACTS).write_bytes(content)
    assert files.read_contacts(tmp_path) is None
    contacts = files.Contacts(2**64 - 1, 2, ("http://b:2380",))
    files.save_contacts(tmp_path, contacts)
    assert files.read_contacts(tmp_path) == contacts
