"""The inbox holds one pending and one incoming snapshot; commits are atomic."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore.errors import StorageError
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from tests.plugins.member.state.snapshot.support import read_pending


def test_committed_snapshot_is_pending_until_cleared(tmp_path: Path) -> None:
    """``commit`` publishes a spool atomically, and ``clear`` removes it."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    assert read_pending(inbox) is None
    spool = inbox.spool()
    spool.write(b"some")
    spool.write(b" bytes")
    spool.finish()
    with spool.open() as file:
        assert file.read() == b"some bytes"
    assert read_pending(inbox) is None
    spool.commit()
    assert read_pending(FileInbox(tmp_path / "snapshot.in")) == b"some bytes"
    spool.discard()
    assert read_pending(inbox) == b"some bytes"
    inbox.clear()
    assert read_pending(inbox) is None
    assert list(tmp_path.iterdir()) == []


def test_new_spool_replaces_the_old_one(tmp_path: Path) -> None:
    """A stale spool can neither write to the new one nor remove it."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    old = inbox.spool()
    old.write(b"old")
    new = inbox.spool()
    new.write(b"new")
    old.write(b"er")
    old.discard()
    new.finish()
    new.commit()
    assert read_pending(inbox) == b"new"


def test_spool_left_by_a_crash_is_removed(tmp_path: Path) -> None:
    """An interrupted transfer is never resumed."""
    spool = FileInbox(tmp_path / "snapshot.in").spool()
    spool.write(b"half")
    spool.finish()
    FileInbox(tmp_path / "snapshot.in").clear()
    assert list(tmp_path.iterdir()) == []


def test_io_errors_become_storage_errors(tmp_path: Path) -> None:
    """Each error names the failed operation and the file."""
    gone = FileInbox(tmp_path / "gone" / "snapshot.in")
    with pytest.raises(StorageError, match=r"created: .*No such file"):
        gone.spool()
    inbox = FileInbox(tmp_path / "snapshot.in")
    spool = inbox.spool()
    spool.finish()
    with pytest.raises(StorageError, match="written"):
        spool.write(b"late")
    spool.discard()
    with pytest.raises(StorageError, match="committed"):
        spool.commit()
    with pytest.raises(StorageError, match="read"):
        spool.open()
