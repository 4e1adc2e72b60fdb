"""The long calls of operators and controllers. Each returns once it has all its data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from revstore.proto import rpc_pb2
from revstore_bench import remote
from revstore_bench.connection import Connection, LoadError

MAINTENANCE = "/etcdserverpb.Maintenance/"
PREFIX = b"/registry/pods/"
PREFIX_END = b"/registry/pods0"
TIMEOUT_S = 3600.0


def list_objects(connection: Connection, page_rows: int) -> None:
    """Read the prefix in pages, at one revision."""
    request = rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END, limit=page_rows)
    while True:
        page = rpc_pb2.RangeResponse.FromString(
            connection.request(remote.RANGE, request)
        )
        if not page.more:
            return
        request.key = page.kvs[-1].key + b"\0"
        request.revision = request.revision or page.header.revision


def open_watch(connection: Connection, start_revision: int = 0) -> None:
    """Watch the prefix with previous values, as Kubernetes does."""
    create = rpc_pb2.WatchCreateRequest(
        key=PREFIX, range_end=PREFIX_END, prev_kv=True, start_revision=start_revision
    )
    request = rpc_pb2.WatchRequest(create_request=create)
    connection.open(remote.WATCH, request.SerializeToString())
    connection.flush()


def catch_up(connection: Connection, revisions: int) -> None:
    """Receive the events of this many past revisions."""
    newest = remote.get_revision(connection)
    open_watch(connection, newest - revisions)
    while True:
        for _, message in connection.messages():
            response = rpc_pb2.WatchResponse.FromString(message)
            if response.canceled:
                raise LoadError(f"the watch was canceled: {response}")
            if response.events and response.events[-1].kv.mod_revision >= newest:
                return


def hash_keys(connection: Connection) -> None:
    connection.request(MAINTENANCE + "HashKV")


def stream_backup(connection: Connection) -> None:
    """Receive a backup, and discard it."""
    for _ in _backup_messages(connection):
        pass


def save_backup(connection: Connection, path: Path) -> None:
    with path.open("wb") as file:
        for message in _backup_messages(connection):
            file.write(rpc_pb2.SnapshotResponse.FromString(message).blob)


def _backup_messages(connection: Connection) -> Iterator[bytes]:
    call = connection.call(MAINTENANCE + "Snapshot", b"")
    connection.flush()
    last = b""
    while call not in connection.finished:
        for _, last in connection.messages():
            yield last
    if rpc_pb2.SnapshotResponse.FromString(last).remaining_bytes:
        raise LoadError("the backup ended early")


def compact(connection: Connection, kept_revisions: int = 0) -> None:
    revision = remote.get_revision(connection) - kept_revisions
    request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
    connection.request(remote.COMPACT, request)


def defragment(connection: Connection) -> None:
    connection.request(MAINTENANCE + "Defragment")
