"""Snapshot installation across backends, and recovery from a crash at any step."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from io import BytesIO
from pathlib import Path
from unittest.mock import DEFAULT, Mock

import msgspec
import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability
from revstore.types import SnapshotMeta
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.replica.storage.snapshots import finish_install
from revstore_member.state.mvcc.bulk import refill
from revstore_member.state.mvcc.rows.meta_row import decode_state
from revstore_member.state.mvcc.tables import META
from revstore_member.state.snapshot.install import Installation
from revstore_member.state.snapshot.writer import describe, write_snapshot
from tests.plugins.member.state.snapshot.support import (
    BACKENDS,
    content,
    fill,
    flip_bit,
    open_backend,
    plain_content,
    read_pending,
    take_snapshot,
)


class Crash(BaseException):
    """A simulated process crash."""


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Backend]:
    """Yield a backend at applied index 300."""
    with open_backend("memory", tmp_path / "source") as backend:
        fill(backend, 300)
        yield backend


def log_at(index: int) -> Mock:
    """Return a stub WAL with a snapshot marker at ``index``."""
    return Mock(recovery=lambda: Mock(snapshot=SnapshotMeta(index, 3)))


def spy_on(backend: Backend) -> Mock:
    spy = Mock(wraps=backend, capabilities=backend.capabilities)
    spy.write_sorted = partial(Backend.write_sorted, spy)  # It calls ``spy.write``.
    return spy


def make_inbox(path: Path, snapshot: bytes) -> FileInbox:
    (path / "snapshot.in").write_bytes(snapshot)
    return FileInbox(path / "snapshot.in")


def install_all(backend: Backend, snapshot: bytes) -> None:
    with closing(Installation(backend, BytesIO(snapshot))) as installation:
        while not installation.step():
            pass


@pytest.mark.parametrize("target", BACKENDS)
@pytest.mark.parametrize("origin", BACKENDS)
def test_install_across_backends(tmp_path: Path, origin: str, target: str) -> None:
    """The snapshot's rows replace all old rows and survive a restart."""
    with open_backend(origin, tmp_path / "a") as backend:
        fill(backend, 400)
        snapshot, expected = take_snapshot(backend), plain_content(backend)
    with open_backend(target, tmp_path / "b") as backend:
        fill(backend, 450, b"old")
        install_all(backend, snapshot)
        assert plain_content(backend) == expected
    if target != "memory":
        with open_backend(target, tmp_path / "b") as backend:
            assert plain_content(backend) == expected


@pytest.mark.slow
@pytest.mark.parametrize("name", BACKENDS)
def test_crash_at_any_step(
    tmp_path: Path, source: Backend, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Wherever the install crashes, recovery restores exactly the snapshot's data."""
    monkeypatch.setattr(refill, "BATCH_BYTES", 10_000)
    monkeypatch.setattr("revstore_member.state.snapshot.format.BATCH_BYTES", 4_000)
    snapshot, expected = take_snapshot(source), plain_content(source)
    steps, finished = 0, False
    while not finished:
        with open_backend(name, tmp_path / f"b{steps}") as backend:
            fill(backend, 50, b"old")
            inbox, crashing = make_inbox(tmp_path, snapshot), spy_on(backend)
            crashing.write.side_effect = [*[DEFAULT] * steps, Crash]
            try:
                install_all(crashing, snapshot)
                finished = True
            except Crash:
                rows = content(backend)[META]
                assert all(decode_state(row).applied_index < 300 for _, row in rows)
            finish_install(backend, log_at(300), inbox)
            assert plain_content(backend) == expected, f"after {steps} writes"
            assert (read_pending(inbox) is None) is backend.capabilities.persistent
        steps += 1
    assert steps >= 12


def test_steps_are_bounded_and_only_the_last_is_synced(tmp_path: Path) -> None:
    """Batches stay close to the size limit, and there is only one sync."""
    with open_backend("lmdb", tmp_path) as backend:
        fill(backend, 20, b"x" * 40_000)
        spy = spy_on(backend)
        install_all(spy, take_snapshot(backend))
    writes = [call.args for call in spy.write.call_args_list]
    assert writes[-1][1] is Durability.SYNC
    assert {level for _, level in writes[:-1]} == {Durability.ORDERED}
    for batch, _ in writes:
        puts = [pair for part in batch.keyspaces.values() for pair in part.puts]
        size = sum(len(key) + len(value) for key, value in puts)
        assert size < refill.BATCH_BYTES + (3 << 20)


@pytest.mark.parametrize(
    ("name", "applied", "marker"), [("memory", 10, 299), ("lmdb", 310, 305)]
)
def test_leftover_snapshot_is_discarded(
    tmp_path: Path, source: Backend, name: str, applied: int, marker: int
) -> None:
    """If the install never started or has already finished, the data is kept."""
    inbox = make_inbox(tmp_path, take_snapshot(source))
    with open_backend(name, tmp_path / "target") as backend:
        fill(backend, applied, b"own")
        before = plain_content(backend)
        finish_install(backend, log_at(marker), inbox)
        assert plain_content(backend) == before
    assert read_pending(inbox) is None


def test_corrupt_snapshot_fails_startup(tmp_path: Path, source: Backend) -> None:
    """Startup fails, because the backend may have been only partly replaced."""
    inbox = make_inbox(tmp_path, flip_bit(take_snapshot(source)))
    before = plain_content(source)
    with pytest.raises(CorruptionError, match="delete its data directory"):
        finish_install(source, log_at(300), inbox)
    assert plain_content(source) == before
    assert read_pending(inbox)


def test_rejects_mismatched_header(source: Backend) -> None:
    """The header's index must match the applied index in the rows."""
    with source.snapshot() as reader:
        header = msgspec.structs.replace(describe(reader, 1, 1), index=301)
        snapshot = b"".join(write_snapshot(reader, header))
    with pytest.raises(CorruptionError, match="is for entry 301"):
        install_all(source, snapshot)
