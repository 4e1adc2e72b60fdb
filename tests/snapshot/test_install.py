"""Installing a snapshot: between any backends, and with a crash at any step."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import msgspec
import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability, WriteBatch
from revstore.interfaces.wal import Wal
from revstore.replica.snapshot_inbox import FileInbox
from revstore.replica.snapshots import finish_install
from revstore.state.snapshot import install
from revstore.state.snapshot.install import Installation
from revstore.state.snapshot.writer import write_snapshot
from revstore.types import SnapshotMeta
from tests.snapshot.support import BACKENDS, content, fill, open_backend, snapshot_of


class Crash(BaseException):
    """A simulated process crash."""


def log_at(index: int) -> Wal:
    """Return a stub WAL with a snapshot marker at ``index``."""
    recovery = SimpleNamespace(snapshot=SnapshotMeta(index, 3))
    return cast(Wal, SimpleNamespace(recovery=lambda: recovery))


class CrashingBackend:
    """A backend wrapper that crashes after a given number of writes."""

    def __init__(self, backend: Backend, writes: int) -> None:
        self.capabilities = backend.capabilities
        self.snapshot = backend.snapshot
        self._backend = backend
        self._left = writes
        self.levels: list[Durability] = []
        self.bytes_max = 0

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        """See ``Backend``."""
        if not self._left:
            raise Crash
        self._left -= 1
        self.levels.append(durability)
        puts = [pair for part in batch.keyspaces.values() for pair in part.puts]
        size = sum(len(key) + len(value) for key, value in puts)
        self.bytes_max = max(self.bytes_max, size)
        self._backend.write(batch, durability)


def crash_after(backend: Backend, writes: int) -> Any:
    """See ``CrashingBackend``."""
    return CrashingBackend(backend, writes)


def put_in_inbox(inbox: FileInbox, pieces: Sequence[bytes]) -> None:
    """Commit a snapshot to the inbox."""
    spool = inbox.spool()
    for piece in pieces:
        spool.write(piece)
    spool.finish()
    spool.commit()


def is_pending(inbox: FileInbox) -> bool:
    """Return whether the inbox holds a snapshot."""
    file = inbox.open()
    if file is not None:
        file.close()
    return file is not None


def install_all(backend: Backend, inbox: FileInbox) -> None:
    """Run an installation to completion."""
    file = inbox.open()
    assert file is not None
    installation = Installation(backend, file)
    try:
        while not installation.step():
            pass
    finally:
        installation.close()


@pytest.mark.parametrize("target", BACKENDS)
@pytest.mark.parametrize("source", BACKENDS)
def test_install_between_any_two_backends(
    tmp_path: Path, source: str, target: str
) -> None:
    """The snapshot's rows replace all old rows and survive a restart."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend(source, tmp_path / "a") as backend:
        fill(backend, 400)
        _, pieces = snapshot_of(backend)
        expected = content(backend)
    with open_backend(target, tmp_path / "b") as backend:
        fill(backend, 450, b"old")
        put_in_inbox(inbox, pieces)
        install_all(backend, inbox)
        assert content(backend) == expected
    if target != "memory":
        with open_backend(target, tmp_path / "b") as backend:
            assert content(backend) == expected
    inbox.clear()


@pytest.mark.parametrize("name", BACKENDS)
def test_a_crash_at_any_step_is_finished_at_the_next_start(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """However far the install got, recovery ends with exactly the snapshot."""
    monkeypatch.setattr(install, "BATCH_BYTES", 10_000)
    monkeypatch.setattr("revstore.state.snapshot.format.BATCH_BYTES", 4_000)
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("memory", tmp_path / "a") as source:
        fill(source, 300)
        header, pieces = snapshot_of(source)
        expected = content(source)
    steps = 0
    finished = False
    while not finished:
        with open_backend(name, tmp_path / f"b{steps}") as backend:
            fill(backend, 50, b"old")
            put_in_inbox(inbox, pieces)
            kept = not backend.capabilities.persistent
            try:
                install_all(crash_after(backend, steps), inbox)
                finished = True
            except Crash:
                assert content(backend) != expected
            finish_install(backend, log_at(header.index), inbox)
            assert content(backend) == expected, f"after {steps} writes"
            assert is_pending(inbox) is kept
        steps += 1
    assert steps >= 12


def test_steps_are_bounded_and_only_the_last_is_synced(tmp_path: Path) -> None:
    """Batches stay close to the size limit, and there is only one sync."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("lmdb", tmp_path / "a") as backend:
        fill(backend, 20, b"x" * 40_000)
        _, pieces = snapshot_of(backend)
        put_in_inbox(inbox, pieces)
        spy = crash_after(backend, 1000)
        install_all(spy, inbox)
    last = spy.levels.pop()
    assert last is Durability.SYNC
    assert set(spy.levels) == {Durability.ORDERED}
    assert spy.bytes_max < install.BATCH_BYTES + 3 * (1 << 20)
    inbox.clear()


def test_snapshot_without_a_wal_marker_is_discarded(tmp_path: Path) -> None:
    """The crash came before the WAL dropped anything, so the old state is kept."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("memory", tmp_path / "a") as backend:
        fill(backend, 30)
        header, pieces = snapshot_of(backend)
    with open_backend("memory", tmp_path / "b") as backend:
        fill(backend, 10, b"old")
        before = content(backend)
        put_in_inbox(inbox, pieces)
        finish_install(backend, log_at(header.index - 1), inbox)
        assert content(backend) == before
    assert not is_pending(inbox)


def test_finished_install_is_not_repeated(tmp_path: Path) -> None:
    """A snapshot file resurrected by a power cut does not roll the member back."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("lmdb", tmp_path / "a") as backend:
        fill(backend, 30)
        header, pieces = snapshot_of(backend)
        fill(backend, 10, b"later", first=31)
        before = content(backend)
        put_in_inbox(inbox, pieces)
        finish_install(backend, log_at(header.index + 5), inbox)
        assert content(backend) == before
    assert not is_pending(inbox)


def test_corrupt_pending_snapshot_fails_startup(tmp_path: Path) -> None:
    """The backend may be half replaced, so the member has to be added again."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("memory", tmp_path / "a") as backend:
        fill(backend, 30)
        header, pieces = snapshot_of(backend)
        data = bytearray(b"".join(pieces))
        data[len(data) // 2] ^= 4
        put_in_inbox(inbox, [bytes(data)])
        before = content(backend)
        with pytest.raises(CorruptionError, match="delete its data directory"):
            finish_install(backend, log_at(header.index), inbox)
        assert content(backend) == before
    assert is_pending(inbox)


def test_header_that_contradicts_the_rows_is_rejected(tmp_path: Path) -> None:
    """The header's index must match the applied index in the rows."""
    inbox = FileInbox(tmp_path / "snapshot.in")
    with open_backend("memory", tmp_path / "a") as backend:
        fill(backend, 30)
        with backend.snapshot() as reader:
            header = msgspec.structs.replace(snapshot_of(backend)[0], index=31)
            pieces = list(write_snapshot(reader, header))
        put_in_inbox(inbox, pieces)
        with pytest.raises(CorruptionError, match="is for entry 31"):
            install_all(backend, inbox)
