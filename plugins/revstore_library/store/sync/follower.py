# Generated from revstore_library/store/aio/follower.py by tests.tools.make_sync; do not edit.
"""Keeps a mirror's snapshot current: it lists the keys, and then applies their events.

One worker runs ``run``, and only it assigns the snapshot. See docs/design/library.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Generic

from revstore.common import logs, native
from revstore.errors import ClosedError, CompactedError, RevstoreError
from revstore.proto import rpc_pb2
from revstore_library.store import calls
from revstore_library.store.arguments import Span, deadline_after, time_left
from revstore_library.store.conversion import Converter
from revstore_library.store.mirror_snapshot import EMPTY, MirrorSnapshot
from revstore_library.store.mirror_updates import Listing, apply_items
from revstore_library.store.signals import Signal
from revstore_library.store.sync.connection import Connection, Feed
from revstore_library.store.values import V, WatchCanceled
from revstore_library.store.watch_cursor import WatchItem

LOG = logs.get(__name__)

START_ATTEMPTS = 5
RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0
"""Bounds for the pause between listings that fail, and between progress requests."""
END_CHECK_S = 1.0
"""The worker of a mirror that was dropped without ``close`` ends within this time."""


class Follower(Generic[V]):
    def __init__(
        self, connection: Connection, span: Span, converter: Converter[V]
    ) -> None:
        self._connection = connection
        self._span = span
        self._converter = converter
        self._feed: Feed | None = None
        """The watch that continues the snapshot; None until the keys are listed."""
        self.snapshot: MirrorSnapshot[V] = EMPTY
        self.listed_at = 0.0
        """The time at which the last successful listing began."""
        self.error: RevstoreError | None = None
        """The reason for having no watch."""
        self.has_ended = False
        self.changed = Signal()
        """Notified after a change of any of the above."""

    @property
    def is_following(self) -> bool:
        return self._feed is not None and not self.has_ended

    def start(self) -> None:
        """List the keys for the first time. Raises what a read or a watch raises."""
        for _ in range(START_ATTEMPTS - 1):
            with suppress(CompactedError, WatchCanceled):
                return self._list()
        return self._list()

    def run(self) -> None:
        """Follow the store until ``end``, or until it is closed."""
        delay_s = RETRY_MIN_S
        try:
            while not self.has_ended:
                try:
                    if self._feed is None:
                        self._list()
                    delay_s = RETRY_MIN_S
                    self._follow()
                except RevstoreError as error:
                    if isinstance(error, ClosedError) or self._connection.is_closed:
                        return
                    self._note_failure(error)
                    self.changed.wait(lambda: self.has_ended, delay_s)
                    delay_s = min(2 * delay_s, RETRY_MAX_S)
        finally:
            self.end()

    def _list(self) -> None:
        began_at = native.monotonic()
        # The watch comes first: as long as it lasts, the store has not been replaced.
        feed = self._connection.watch(calls.watch(self._span))
        try:
            feed.started()
            snapshot = self._read_all()
            canceled = _cancellation(feed.read(0, 0) or ())
            # After a mere compaction, the listing still is a state of the store.
            if canceled is not None and not canceled.compact_revision:
                raise canceled
        except BaseException:
            feed.close()
            raise
        self.snapshot = snapshot
        self.listed_at = began_at
        self.error = None
        self._feed = feed
        self.changed.notify()

    def _read_all(self) -> MirrorSnapshot[V]:
        listing = Listing(self.snapshot, self._converter)
        request = rpc_pb2.RangeRequest(key=self._span[0], range_end=self._span[1])
        for revision, pairs in self._connection.read(request):
            if self.has_ended:
                raise ClosedError("the mirror is closed")
            listing.add(revision, pairs)
        return listing.finish()

    def _follow(self) -> None:
        if (feed := self._feed) is None:
            return
        taken = 0
        with closing(feed):
            while not self.has_ended:
                if items := feed.read(taken, END_CHECK_S):
                    taken += len(items)
                    self.snapshot = apply_items(self.snapshot, items, self._converter)
                    if canceled := _cancellation(items):
                        raise canceled
                    self.changed.notify()

    def _note_failure(self, error: RevstoreError) -> None:
        if self._feed is not None:
            LOG.info(f"a mirror lists its keys again: {error}")
        elif f"{error}" != f"{self.error}":
            LOG.warn(f"a mirror cannot list its keys, and keeps trying: {error}")
        self._feed = None
        self.error = error.with_traceback(None)
        self.changed.notify()

    def reach(
        self, revision: int, timeout_s: float | None, *, listed_at: float | None = None
    ) -> bool:
        """Wait until the snapshot is at a revision or later; return whether it is.

        It gives up at the end, and if a listing replaces the one of ``listed_at``.
        """

        def has_reached() -> bool:
            # Without a watch, the snapshot may be from a history that is gone.
            return self.is_following and self.snapshot.revision >= revision

        def is_over() -> bool:
            is_replaced = listed_at is not None and listed_at != self.listed_at
            return has_reached() or self.has_ended or is_replaced

        deadline = deadline_after(timeout_s)
        pause_s = RETRY_MIN_S
        while not is_over():
            # A write to another key sends no event. A server ignores this request
            # while a watch is catching up, so it is repeated.
            if (feed := self._feed) is not None:
                with suppress(RevstoreError):
                    feed.request_progress()
            if (left_s := time_left(deadline)) == 0:
                break
            self.changed.wait(is_over, min(pause_s, left_s or pause_s))
            pause_s = min(2 * pause_s, RETRY_MAX_S)
        return has_reached()

    def end(self) -> None:
        """Make ``run`` and all waits return. Idempotent."""
        self.has_ended = True
        if (feed := self._feed) is not None:
            feed.close()
        self.changed.notify()

    def end_soon(self) -> None:
        """Like ``end``, for a finalizer, which may run on any thread."""
        self.has_ended = True


def _cancellation(items: Sequence[WatchItem]) -> WatchCanceled | None:
    return next((item for item in items if isinstance(item, WatchCanceled)), None)
