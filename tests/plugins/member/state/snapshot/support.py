"""Helpers to populate backends and take snapshots of them."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from revstore.interfaces.backend import Backend, Pair
from revstore.plugin.manager import PluginManager
from revstore.types import ConfState
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.rows.meta_row import plain_state
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_member.state.snapshot.writer import describe, write_snapshot

BACKENDS = ("memory", "lmdb", "rocksdb")
CLUSTER_ID = 0xC1
MEMBER_ID = 0xA1

Content = Mapping[str, list[Pair]]


def open_backend(name: str, path: Path) -> closing[Backend]:
    path.mkdir(parents=True, exist_ok=True)
    return closing(PluginManager().make_backend(name, path, KEYSPACES, {}))


def fill(backend: Backend, keys: int, value: bytes = b"v") -> None:
    """Store a membership and some keys, as a member would."""
    store = Store(backend)
    ClusterState(store).set_conf_state(ConfState(voters=(MEMBER_ID, 7), learners=(9,)))
    for number in range(keys):
        txn = store.begin()
        txn.put(b"key/%06d" % number, value * (1 + number % 50), 0)
        txn.commit()
        store.set_applied(1 + number, 3)
    store.flushes.flush()
    store.close()


def content(backend: Backend) -> Content:
    """Return every row, by keyspace."""
    with backend.snapshot() as reader:
        return {
            name: [pair for part in reader.scan(name, b"", None) for pair in part]
            for name in KEYSPACES
        }


def plain_content(backend: Backend) -> Content:
    """Return every row as a snapshot has it: verified, and without checksums."""
    rows = content(checked(backend))
    return {**rows, "meta": [(key, plain_state(row)) for key, row in rows["meta"]]}


def assert_same_data(first: Backend, second: Backend) -> None:
    assert {**plain_content(first), "meta": []} == {**plain_content(second), "meta": []}


def take_snapshot(backend: Backend, compression: str | None = "lz4") -> bytes:
    with backend.snapshot() as reader:
        header = describe(reader, CLUSTER_ID, MEMBER_ID)
        return b"".join(write_snapshot(reader, header, compression))


def flip_bit(data: bytes) -> bytes:
    corrupted = bytearray(data)
    corrupted[len(data) // 2] ^= 1
    return bytes(corrupted)


def read_pending(inbox: FileInbox) -> bytes | None:
    """Return the snapshot in the inbox, if any."""
    file = inbox.open()
    if file is None:
        return None
    with file:
        return file.read()
