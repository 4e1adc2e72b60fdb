"""Online backups through the embedded, asyncio and client APIs."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

import revstore
import revstore.aio
import revstore.client
from revstore.errors import StorageError
from tests.support.server import start_server

BACKENDS = ("lmdb", "rocksdb", "memory")


@pytest.mark.slow
@pytest.mark.parametrize("backend", BACKENDS)
def test_backup_is_a_point_in_time_copy(tmp_path: Path, backend: str) -> None:
    """A backup contains all earlier writes and no later ones."""
    file = tmp_path / "backup.db"
    with revstore.open(tmp_path / "data", backend=backend) as store:
        for start in range(0, 3000, 100):
            store.put_many([(f"{start + n:04}", "v" * 200) for n in range(100)])
        store.compact(10)
        revision = store.put("last", "1").revision
        size = store.backup(file)
        assert size == file.stat().st_size
        store.put("later", "1")
        expected = store.hash_kv(revision)
    revstore.restore(file, tmp_path / "copy", backend=backend, exact_revisions=True)
    with revstore.open(tmp_path / "copy") as copy:
        assert copy.hash_kv() == expected
        assert copy.get("later") is None
        assert copy.put("more", "1").revision == revision + 1
    assert file.stat().st_mode & 0o777 == 0o600


async def test_asyncio_backup(tmp_path: Path) -> None:
    """Writes continue during a backup."""
    async with await revstore.aio.open(tmp_path / "data") as store:
        for start in range(0, 2000, 100):
            await store.put_many([(f"{start + n:04}", "1") for n in range(100)])
        backup = asyncio.create_task(store.backup(tmp_path / "backup.db"))
        writes = 0
        while not backup.done():
            await store.put("concurrent", f"{writes}")
            writes += 1
        await backup
    assert writes > 0
    revstore.restore(tmp_path / "backup.db", tmp_path / "copy")
    async with await revstore.aio.open(tmp_path / "copy") as copy:
        assert await copy.count() >= 2000


def test_unwritable_backup_path(tmp_path: Path) -> None:
    """The error names the file; the store and an older backup are unaffected."""
    (tmp_path / "backup.db").write_text("older")
    with revstore.open(tmp_path / "data") as store:
        with pytest.raises(StorageError, match=r"missing.backup\.db"):
            store.backup(tmp_path / "missing" / "backup.db")
        store.put("a", "1")
        assert store.backup(os.fsencode(tmp_path / "backup.db")) > 5
    assert sorted(path.name for path in tmp_path.iterdir()) == ["backup.db", "data"]


@pytest.mark.slow
def test_backup_through_a_client(tmp_path: Path) -> None:
    """A client can download a restorable backup from a server."""
    with (
        start_server("lmdb", tmp_path / "data") as server,
        revstore.client.connect_sync(server.url) as client,
    ):
        client.put("a", "1")
        size = client.backup(tmp_path / "backup.db")
    assert size == (tmp_path / "backup.db").stat().st_size
    revstore.restore(tmp_path / "backup.db", tmp_path / "copy", backend="rocksdb")
    with revstore.open(tmp_path / "copy") as copy:
        assert copy.count() == 1
