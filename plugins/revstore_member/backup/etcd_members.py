"""Reads the v2 store of an etcd 3.4 or 3.5 member: its membership, and its keys.

These versions read the members from there, and only write to the ``members`` bucket.
After a restore the bucket may list the old cluster, and 3.5 may keep a promoted member
as a learner. The v2 store is in the newest ``.snap`` file, and the log has the rest.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c

from revstore.errors import CorruptionError
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.interfaces.wal import Wal
from revstore.proto import raft_pb2
from revstore.proto.etcdserver_pb2 import Request
from revstore.proto.varint import read_varint
from revstore.types import Entry, EntryType
from revstore_member.backup.load import add_member
from revstore_member.state.apply.cluster import ClusterState, decode_conf_change

READ_BYTES = 4 << 20


def load_v2_members(cluster: ClusterState, snap: Path, wal: Wal, applied: int) -> None:
    """Fill an empty ``cluster`` with the members as of entry ``applied``.

    Raises:
        CorruptionError: no snapshot connects to the log.
    """
    index, root = _newest_snapshot(snap, wal.first_index() - 1, applied)
    for name, node in _children(root, "0", "members").items():
        fields: dict[str, Any] = {"id": int(name, 16)}
        for attributes in _children(node).values():
            fields |= json.loads(attributes["Value"])
        add_member(cluster, json.dumps(fields).encode())
    for name in _children(root, "0", "removed_members"):
        step = ConfChangeSingle(ConfChangeType.REMOVE_NODE, int(name, 16))
        cluster.apply_change(ConfChange((step,)))
    for entry in _entries(wal, index, min(applied, wal.last_index())):
        if entry.type is not EntryType.NORMAL:
            change = decode_conf_change(entry)
            if cluster.check_change(change) is None:
                cluster.apply_change(change)


def find_v2_keys(snap: Path, wal: Wal) -> list[str]:
    """Return the clients' v2 keys, sorted. Raises: StorageError.

    TTLs and the conditions in the log are not evaluated, so some keys may be gone.
    """
    index = wal.first_index() - 1
    keys: set[str] = set()
    with suppress(CorruptionError):  # Later versions need no snapshot file.
        index, root = _newest_snapshot(snap, index, wal.last_index())
        keys.update(_leaves(root))
    for entry in _entries(wal, index, wal.last_index()):
        if entry.type is EntryType.NORMAL:
            with suppress(DecodeError):
                _apply_v2(Request.FromString(entry.data), entry.index, keys)
    return sorted(key.removeprefix("/1") for key in keys if key.startswith("/1/"))


def _apply_v2(request: Request, index: int, keys: set[str]) -> None:
    path = os.fsdecode(request.Path)  # It is bytes unless it is valid UTF-8.
    if request.Method == "PUT" and not request.Dir:
        keys.add(path)
    elif request.Method == "POST" and not request.Dir:
        keys.add(f"{path}/(appended by entry {index})")
    elif request.Method == "DELETE" and not (request.PrevValue or request.PrevIndex):
        keys.discard(path)
        if request.Recursive and path != "/1":  # etcd refuses to delete the root.
            keys -= {key for key in keys if key.startswith(f"{path}/")}


def _leaves(node: Any) -> Iterator[str]:
    for child in _children(node).values():
        if child.get("Children") is None:
            yield child["Path"]
        yield from _leaves(child)


def _entries(wal: Wal, after: int, last: int) -> Iterator[Entry]:
    while after < last:
        batch = wal.read(after + 1, last + 1, READ_BYTES)
        yield from batch
        after = batch[-1].index


def _newest_snapshot(snap: Path, oldest: int, newest: int) -> tuple[int, Any]:
    """Return the index and root node of the newest valid snapshot in a range."""
    for path in sorted(snap.glob("*.snap"), reverse=True):
        with suppress(DecodeError, IndexError, KeyError, ValueError):
            # A snappb.Snapshot: the checksum in field 1, and the data in field 2.
            content = path.read_bytes()
            checksum, position = read_varint(content, 1)
            data = content[read_varint(content, position + 1)[1] :]
            snapshot = raft_pb2.Snapshot.FromString(data)
            if crc32c(data) == checksum and oldest <= snapshot.metadata.index <= newest:
                return snapshot.metadata.index, json.loads(snapshot.data)["Root"]
    if oldest > 0:
        raise CorruptionError(
            f"{snap} has no valid .snap file between entries {oldest} and {newest}, so "
            "the members are unknown; restore a snapshot instead"
        )
    return 0, {}


def _children(node: Any, *path: str) -> dict[str, Any]:
    children: dict[str, Any] = node.get("Children") or {}
    return _children(children.get(path[0], {}), *path[1:]) if path else children
