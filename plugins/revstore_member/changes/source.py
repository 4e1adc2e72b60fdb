"""The member's side of a listener's changes. All of it runs on the member's thread.

Invariants:

1. Nothing is pinned and no read view is open while the listener has the turn.
2. Once the member has stopped, only the thread that closes it is left. The source then
   uses neither the member's hub nor its scheduler, which belong to the loop.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from revstore import errors
from revstore.common.steps import Steps, finish
from revstore.errors import ApiError, StorageError
from revstore.interfaces.changes import Reason
from revstore.proto.kv_pb2 import KeyValue
from revstore_member.changes.cursor import Cursor, Findings, checksum, obstacle
from revstore_member.changes.subscription import Submit, Subscription, make_change
from revstore_member.replica.replica import Replica
from revstore_member.state.watch.hub import WatchHub

Done = Callable[[Any], None]
"""Takes a request's result, or its exception."""

PAGE_ROWS = 1000


class Start(NamedTuple):
    """The place at which a listener goes on."""

    cursor: Cursor
    reason: Reason | None
    """Set if the listener must first start over, from the state at the cursor."""
    subscription: Subscription


class ChangeSource:
    """Serves one listener's requests."""

    def __init__(
        self,
        replica: Replica,
        log_id: int,
        store_ids: Callable[[], frozenset[int]],
        submit: Submit,
    ) -> None:
        self._replica = replica
        self._store = replica.store
        self._log_id = log_id
        self._store_ids = store_ids
        self._submit = submit
        self._subscription: Subscription | None = None
        self._last_hub: WatchHub | None = None
        """Stands in for the member's hub while the member closes (invariant 2)."""

    def begin(self, cursor: Cursor | None, done: Done) -> None:
        """Subscribe after a cursor, or after the current state; ``done`` gets a Start.

        The member must have applied all that was committed when the cursor was read.
        Until then, a listener is ahead of a member that replays its log or lags.
        """
        self.unsubscribe()
        replica = self._replica
        if not replica.stopped:
            replica.long_reads.run(self._begin(cursor), done, lambda: replica.stopped)
        else:
            done(_attempt(lambda: finish(self._begin(cursor))))

    def _begin(self, cursor: Cursor | None) -> Steps[Start]:
        if self._replica.installing:
            raise errors.INSTALLING.fresh()
        reason = obstacle((yield from self._examine(cursor)))
        if cursor is None or reason is not None:
            if self._replica.stopped:
                # It may have stopped before the end of its log.
                raise self._replica.stop_error()
            revision = self._store.history_revision
            cursor = Cursor(revision, self._log_id, (yield from self._sum(revision)))
        if self._replica.installing:
            raise errors.INSTALLING.fresh()
        first = self.next_revision(cursor)
        self._subscription = Subscription(self._hub(), first, self._submit)
        return Start(cursor, reason, self._subscription)

    def _examine(self, cursor: Cursor | None) -> Steps[Findings]:
        store = self._store
        if cursor is None:
            return Findings(has_cursor=False)
        if cursor.log_id not in self._store_ids():
            return Findings(is_log_listed=False)
        if cursor.revision > store.revision or store.skips.end_of(cursor.revision):
            return Findings(has_same_revision=False)
        if cursor.revision < store.compact_revision:
            is_compacted = self.next_revision(cursor) < store.compact_revision
            return Findings(is_next_compacted=is_compacted)
        stored = yield from self._sum(cursor.revision)
        return Findings(has_same_revision=stored == cursor.checksum)

    def _sum(self, revision: int) -> Steps[int]:
        """Return the checksum of a cursor at a revision. Raises: ApiError."""
        if revision > self._store.history_revision:
            raise errors.FUTURE_REV.fresh()  # A large deletion is still being written.
        events, _ = yield from self._store.read_events(revision, 1, 1)
        # The first revision has no events, and yields the second one's. A jump has only
        # a placeholder with the empty key, which reads differently once it is flushed.
        if not events or events[-1].revision != revision or not events[-1].key:
            return checksum(None)
        pair = KeyValue.FromString(events[-1].kv)
        return checksum(make_change(pair, revision, is_deleted=events[-1].deleted))

    def next_revision(self, cursor: Cursor) -> int:
        """Return the first revision after a cursor that can have changes."""
        revision = cursor.revision + 1
        while jumped_to := self._store.skips.end_of(revision):
            revision = jumped_to + 1  # The revision that a restore jumps to has none.
        return revision

    def read_page(self, revision: int, first_key: bytes, done: Done) -> None:
        """Pass ``done`` the next rows of a revision, and the key to go on from."""
        store = self._store
        done(_attempt(lambda: store.view(revision, PAGE_ROWS).page(first_key, None)))

    def unsubscribe(self) -> None:
        """End the subscription, if there is one."""
        subscription, self._subscription = self._subscription, None
        if subscription is None:
            return
        if self._replica.stopped:
            subscription.abandon()
        else:
            subscription.close()

    def _hub(self) -> WatchHub:
        if not self._replica.stopped:
            return self._replica.hub
        self._last_hub = WatchHub(self._store, self._replica.clock)
        return self._last_hub

    def drain(self) -> None:
        """Queue more of the changes of a member that has stopped. Raises: StorageError."""
        if self._last_hub is None:
            self.unsubscribe()  # The listener will ask for the rest.
        while self._last_hub is not None and self._last_hub.step():
            pass


def _attempt(read: Callable[[], object]) -> object:
    try:
        return read()
    except (ApiError, StorageError) as exc:
        return exc
