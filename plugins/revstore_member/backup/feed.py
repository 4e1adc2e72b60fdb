"""Starts a member's listeners, and gives them access to its log and to backups.

Invariants:

1. Read views are opened and closed on the member's thread. Only their rows are read on
   a listener's thread.
2. No view is in use once the member closes its backend.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from revstore.common.detached import NativeFuture
from revstore.common.gil import pause_if_due
from revstore.common.native import Lock
from revstore.errors import (
    ApiError,
    ConfigError,
    CorruptionError,
    StorageError,
    Unavailable,
)
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.changes import ChangeListener
from revstore.interfaces.listener import (
    DEFAULT_PEER_URL,
    BackupStream,
    Feed,
    LogPosition,
)
from revstore.interfaces.recoveries import Recoveries
from revstore.plugin.listeners import enabled_plugins
from revstore.proto import rpc_pb2
from revstore.types import Entry
from revstore_member.backup.hashes import hash_state
from revstore_member.backup.save import Backup
from revstore_member.replica.cluster import ids
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup.datadir import MEMBER
from revstore_member.state.mvcc.bulk.export_import import StoreView

PAGE_ENTRIES = 32
ENTRY_OVERHEAD_BYTES = 200
POLL_S = 0.02
CLOSED = "the member has stopped"
LEFTOVER_FLAG = (
    "--force-new-cluster does not count now, because it may be left over from an earlier "
    "start; remove it for one start, and then add it again"
)

Done = Callable[[Any], None]
Post = Callable[[Callable[[], None]], object]
"""Runs a function on the member's thread soon. Thread-safe."""


def start_listeners(replica: Replica, *, is_forced: bool, post: Post) -> None:
    """Start the configured listeners. Call it before the replica is first pumped.

    ``is_forced`` says that the operator has chosen this data for this very start.

    Raises:
        ConfigError, PluginError: a listener cannot be created.
        StorageError: the member's data cannot be read.
    """
    values = replica.settings.listener_flags
    created = {
        plugin.name: plugin.factory(values) for plugin in enabled_plugins(values)
    }
    for name, listener in created.items():
        if isinstance(listener, ChangeListener):
            from revstore_member.changes.follower import Follower

            feed = MemberFeed(replica, is_forced=is_forced, post=post)
            listener = Follower(
                name,
                listener,
                replica,
                log_id=feed.own_id,
                call=feed.call,
                submit=feed.submit,
            )
        else:
            feed = MemberFeed(replica, is_forced=is_forced)
        listener.start(feed)
        feed.is_starting = False
        replica.listeners.attached.append(listener)


class MemberFeed(Feed):
    """See ``Feed``."""

    def __init__(
        self, replica: Replica, *, is_forced: bool = False, post: Post | None = None
    ) -> None:
        """Without ``post``, requests to the member wait for its next tick."""
        store = replica.store
        self.start = LogPosition(
            store.applied_index, store.applied_term, store.revision
        )
        self.has_local_log = not replica.has_external_log
        # The first entries of a new store only add its members.
        self.is_new = store.applied_index <= len(replica.cluster.members())
        self.is_forced = is_forced
        self.is_joining = self.has_local_log and not replica.wal.last_index()
        self.directory = Path(replica.settings.data_dir, MEMBER)
        self.deployment = replica.settings.own_deployment()
        self.is_starting = True
        self.own_id = _own_id(replica)
        """The one of ``store_ids`` that stands for this member's data."""
        self._replica = replica
        self._post = post
        self._backups: set[_Backup] = set()
        self._closed = False
        self._ids: frozenset[int] = frozenset()
        self._has_alarm = False
        self._has_moved = False
        self._listed_urls = frozenset[str]()
        self._refresh()
        replica.listeners.on_tick.append(self._refresh)
        replica.listeners.on_close.append(self._close)

    def _refresh(self) -> None:
        """Copy the state that other threads cannot read safely."""
        replica = self._replica
        if replica.failure is not None:
            return
        alarms = replica.alarms.members(rpc_pb2.CORRUPT)
        self._has_alarm = any(a.memberID in (0, replica.member_id) for a in alarms)
        if replica.has_external_log:
            self._ids = frozenset({self.own_id})
            return
        members = replica.cluster.members()
        own_urls = set(replica.settings.peer_urls)
        # A member with peers is often restarted without its --initial-* flags.
        is_flag_absent = own_urls == {DEFAULT_PEER_URL} and len(members) > 1
        self._has_moved = not is_flag_absent and any(
            replica.member_id == m.ID
            and own_urls.isdisjoint(m.raft_attributes.peer_urls)
            for m in members
        )
        self._listed_urls = frozenset(
            url for m in members for url in m.raft_attributes.peer_urls
        )
        logs = {m.member_attributes.log_id for m in members}
        self._ids = frozenset({self.own_id, *logs} - {0})

    def is_leader(self) -> bool:
        return self._replica.is_leader

    def is_damaged(self) -> bool:
        replica = self._replica
        has_failed = replica.failure is not None or replica.backend.damage is not None
        return has_failed or self._has_alarm or self.is_outvoted()

    def recoveries(self) -> Recoveries:
        return self._replica.store.recoveries

    def is_outvoted(self) -> bool:
        return bool(self._replica.data_mismatch)

    def store_ids(self) -> frozenset[int]:
        return self._ids

    def has_peers(self) -> bool:
        return not self._replica.is_only_member

    def has_moved(self) -> bool:
        return self._has_moved

    def listed_urls(self) -> frozenset[str]:
        return self._listed_urls

    def has_etcd_rules(self) -> bool:
        return not self._replica.auth.is_legacy

    def stop(self, reason: str) -> None:
        if self._replica.settings.force_new_cluster and not self.is_forced:
            reason = f"{reason}. {LEFTOVER_FLAG}"
        fail = partial(self._replica.fail, ConfigError(reason))
        self._replica.listeners.requests.put(fail)

    def recent(self, bytes_max: int) -> list[Entry]:
        wal, end = self._replica.wal, self.start.index + 1
        first = wal.first_index() if self.has_local_log else end
        newest_first: list[Entry] = []
        while end > first and bytes_max > 0:
            try:
                page = wal.read(max(first, end - PAGE_ENTRIES), end)
            except CorruptionError as exc:
                self._replica.backend.report(exc)  # The listener may swallow it.
                raise
            bytes_max -= sum(len(e.data) + ENTRY_OVERHEAD_BYTES for e in page)
            newest_first += reversed(page)
            end -= PAGE_ENTRIES
        return newest_first[::-1]

    def open_backup(self) -> BackupStream:
        if self.is_starting:
            return self._open_view()
        backup: BackupStream = self.call(self._flush_and_open)
        return backup

    def _flush_and_open(self, done: Done) -> None:
        def on_flushed(error: ApiError | None) -> None:
            self._replica.listeners.deliver()
            try:
                done(error or self._open_view())
            except StorageError as exc:
                done(exc)

        if self._replica.stopped:
            on_flushed(None)  # Closing has flushed everything.
        else:
            self._replica.flusher.when_flushed(on_flushed)

    def _open_view(self) -> _Backup:
        if self._replica.installing:
            raise StorageError("a snapshot is being installed")
        snapshot = self._replica.flusher.open_slow_view()
        try:
            backup = _Backup(snapshot, self._release)
        except BaseException:
            snapshot.close()
            raise
        self._backups.add(backup)
        return backup

    def _release(self, backup: _Backup) -> None:
        def close() -> None:
            self._backups.discard(backup)
            backup.close_view()

        self._replica.listeners.requests.put(close)

    def catch_up(self) -> None:
        replica = self._replica

        def read(done: Done) -> None:
            def on_read(error: ApiError | None) -> None:
                self.submit(lambda: done(error))  # After a delivery.

            if replica.stopped and replica.is_only_member:
                done(None)
            else:
                replica.read(on_read)

        self.call(read)

    def submit(self, request: Callable[[], None]) -> None:
        """Run a function on the member's thread, without waiting for it."""
        self._replica.listeners.requests.put(request)
        if self._post is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._post(self._run_requests)

    def _run_requests(self) -> None:
        # After the stop they belong to the thread that closes the member.
        if not self._replica.stopped:
            try:
                self._replica.listeners.tick()
            except Exception as exc:
                self._replica.fail(exc)

    def call(self, begin: Callable[[Done], None]) -> Any:
        """Run ``begin`` on the member's thread, and wait for its result."""
        replica = self._replica
        while not self._closed and replica.failure is None:
            future: NativeFuture[Any] = NativeFuture()
            had_stopped = replica.stopped
            self.submit(partial(begin, future.set_result))
            # A replica that stops abandons its requests, so these are made again.
            while not self._closed and replica.stopped == had_stopped:
                if future.wait_done(POLL_S):
                    if isinstance(result := future.result(), Exception):
                        raise Unavailable(f"{result}")
                    return result
        raise Unavailable(CLOSED)

    def _close(self) -> None:
        self._closed = True
        for backup in self._backups:
            backup.close_view()


def _own_id(replica: Replica) -> int:
    if replica.has_external_log:
        return replica.cluster_id  # Such a store's ID is random.
    # An old log may have no ID, so derive one from the directory's path.
    path = ascii(os.fspath(replica.settings.data_dir))
    return replica.log_id or ids.member_id([path], f"{replica.cluster_id}")


class _Backup(BackupStream):
    def __init__(self, snapshot: Snapshot, release: Callable[[_Backup], None]) -> None:
        state = StoreView(snapshot).state
        self.position = LogPosition(
            state.applied_index, state.applied_term, state.revision
        )
        self._snapshot = snapshot
        self._release = release
        self._steps = self._run()
        self._lock = Lock()
        self._closed = False

    def _run(self) -> Iterator[bytes | None]:
        yield from Backup(self._snapshot).steps()
        self.hashes = yield from hash_state(self._snapshot)

    def read(self) -> bytes | None:
        pause_if_due()
        with self._lock:
            if self._closed:
                raise Unavailable(CLOSED)
            for chunk in self._steps:
                return chunk or b""
            return None

    def close(self) -> None:
        self._release(self)

    def close_view(self) -> None:
        """Close the view, after the step that may be running."""
        self._closed = True
        with self._lock:
            self._steps = iter(())
            self._snapshot.close()
