"""Mirrors: copies of some keys in memory, which stay current."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from typing import Generic

from revstore.common import native
from revstore.common.closing import AsyncClosing
from revstore.errors import ClosedError, RevstoreError, Unavailable, UsageError
from revstore_library.store.aio.connection import AsyncConnection
from revstore_library.store.aio.follower import AsyncFollower
from revstore_library.store.aio.lag_meter import AsyncLagMeter
from revstore_library.store.arguments import Span, to_number
from revstore_library.store.background import AsyncBackground
from revstore_library.store.conversion import Converter
from revstore_library.store.mirror_snapshot import (
    MirrorChange,
    MirrorSnapshot,
    entries_of,
)
from revstore_library.store.values import Key, KeyValue, V

CHECKS_PER_MAX_LAG = 5
"""A mirror stays in sync through a few checks that fail."""
CHECK_INTERVAL_MAX_S = 60.0
CLOSE_PATIENCE_S = 0.25
"""A thread that waits for an unreachable store is left to end by itself."""


async def start_mirror(
    connection: AsyncConnection, span: Span, converter: Converter[V], max_lag_s: float
) -> AsyncMirror[V]:
    """Return a filled mirror; see ``store.mirror``."""
    if not isinstance(max_lag_s, int | float) or not max_lag_s > 0:
        raise UsageError(f"max_lag_s must be a positive number, got {max_lag_s!r}")
    connection = connection.requiring_leader(resume_watches=False)
    follower = AsyncFollower(connection, span, converter)
    interval_s = min(max_lag_s / CHECKS_PER_MAX_LAG, CHECK_INTERVAL_MAX_S)
    meter = AsyncLagMeter(connection, span[0], follower, interval_s)
    # Unlike a watch, a read reports a missing permission as an ApiError.
    await meter.read_revision()
    await follower.start()
    return AsyncMirror(follower, meter, max_lag_s)


class AsyncMirror(AsyncClosing, Generic[V]):
    """A copy of some keys that stays current; returned by ``store.mirror``.

    It only ever shows a state that the store has had, and keeps the last one during an
    outage. Reads never wait. They raise ClosedError once the mirror or its store is
    closed, and Unavailable in a forked child, because it would stay stale there.
    """

    def __init__(
        self, follower: AsyncFollower[V], meter: AsyncLagMeter, max_lag_s: float
    ) -> None:
        self._follower = follower
        self._meter = meter
        self._max_lag_s = max_lag_s
        self._pid = os.getpid()

        async def follow() -> None:
            try:
                await follower.run()
            finally:
                meter.ask()  # It ends at its next check.

        # The workers do not refer to this object, so dropping it ends them.
        self._workers = AsyncBackground(follow), AsyncBackground(meter.run)

    def snapshot(self) -> MirrorSnapshot[V]:
        """Return the current state, to read several keys at one revision.

        This copies nothing.
        """
        self._check_open()
        return self._follower.snapshot

    def get(self, key: Key) -> KeyValue[V] | None:
        """Return a key's pair, or None if there is none.

        Raises:
            CodecError: this key's value cannot be decoded.
        """
        return self.snapshot().get(key)

    @property
    def revision(self) -> int:
        """The revision of the current state. Only a restore can lower it."""
        return self._follower.snapshot.revision

    @property
    def lag_s(self) -> float:
        """The mirror has every write that was acknowledged longer ago than this."""
        return native.monotonic() - self._meter.current_at

    @property
    def in_sync(self) -> bool:
        """True while the mirror follows the store, and ``lag_s`` is within its limit."""
        is_following = self._follower.is_following and self._pid == os.getpid()
        return is_following and self.lag_s <= self._max_lag_s

    @property
    def error(self) -> RevstoreError | None:
        """The reason why the mirror has to list its keys again, until it has done so."""
        return self._follower.error

    async def wait(
        self, revision: int | None = None, *, timeout_s: float | None = None
    ) -> bool:
        """Wait until the mirror has reached a revision; return False after the timeout.

        Without a revision, wait until it has all writes that were acknowledged so far.
        """
        self._check_open()
        if revision is None:
            has_reached = await self._catch_up(timeout_s)
        else:
            revision = to_number(revision, "revision")
            has_reached = await self._follower.reach(revision, timeout_s)
        self._check_open()
        return has_reached

    async def _catch_up(self, timeout_s: float | None) -> bool:
        follower, meter = self._follower, self._meter
        now = native.monotonic()
        meter.ask()
        return await follower.changed.wait(
            lambda: meter.current_at > now or follower.has_ended, timeout_s
        )

    async def next_snapshot(
        self, after: MirrorSnapshot[V] | None, timeout_s: float | None = None
    ) -> MirrorSnapshot[V] | None:
        """Wait until a key has changed since a snapshot, and return the current one.

        With None as ``after``, it does not wait. Returns None after the timeout, and
        once the mirror or its store is closed.
        """
        self._check_process()
        follower, known = self._follower, entries_of(after)

        def is_over() -> bool:
            is_new = after is None or entries_of(follower.snapshot) is not known
            return is_new or follower.has_ended

        if await follower.changed.wait(is_over, timeout_s) and not follower.has_ended:
            return follower.snapshot
        return None

    async def changes(
        self,
        since: MirrorSnapshot[V] | None = None,
        *,
        timeout_s: float | None = None,
        errors: bool = False,
    ) -> AsyncIterator[MirrorChange[V]]:
        """Iterate over all keys that exist, and then over each key that changes.

        With ``since``, it starts with the changes since that snapshot. A key that has
        changed several times while the reader was busy is reported once. The loop ends
        after being idle for ``timeout_s``, and when the mirror or its store is closed.
        See ``MirrorSnapshot.changes_since`` for ``errors``.
        """
        while snapshot := await self.next_snapshot(since, timeout_s):
            for change in snapshot.changes_since(since, errors=errors):
                if self._follower.has_ended:
                    return
                yield change
            since = snapshot

    async def close(self) -> None:
        """Stop following the store, and end all waits. Idempotent."""
        if self._pid != os.getpid():
            return
        self._follower.end()
        self._meter.ask()
        for worker in self._workers:
            await worker.stop(CLOSE_PATIENCE_S)

    def _check_open(self) -> None:
        self._check_process()
        if self._follower.has_ended:
            raise ClosedError("the mirror or its store is closed")

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            raise Unavailable(
                "a mirror does not follow its store in a forked child; call "
                "store.mirror() after the fork"
            )

    def __repr__(self) -> str:
        state = "in sync" if self.in_sync else "not in sync"
        return f"<{type(self).__name__} at revision {self.revision}, {state}>"

    def __del__(self) -> None:
        self._follower.end_soon()
