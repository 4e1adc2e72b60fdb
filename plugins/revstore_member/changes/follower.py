"""Runs a ``ChangeListener`` on a thread of its own, and retries it after a failure.

Invariants:

1. The member's thread never waits for the listener, except for a bounded time at the
   start and at the end.
2. After any exception, the position comes from ``resume`` again. Only the destination
   knows whether the call that failed has taken effect.
3. A listener is not called while its predecessor in this process is still in a call.
   That call could store its changes after the new listener has read the cursor.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from revstore.common import logs, native
from revstore.errors import StorageError, Unavailable
from revstore.interfaces.changes import (
    Change,
    ChangeBatch,
    ChangeListener,
    Reason,
    State,
)
from revstore.interfaces.listener import CommittedBatch, Feed, Listener, Measurement
from revstore.proto.kv_pb2 import KeyValue
from revstore_member.changes.cursor import Cursor, checksum
from revstore_member.changes.source import ChangeSource, Done, Start
from revstore_member.changes.subscription import FIRST_KEY, Submit, make_change
from revstore_member.replica.replica import Replica

LOG = logs.get(__name__)

T = TypeVar("T")

RETRY_MIN_S = 0.1
RETRY_MAX_S = 10.0
STALL_S = 30.0
"""A call of the listener that takes this long is logged."""
CLOSE_WAIT_S = 1.0

_turns: WeakValueDictionary[object, Any] = WeakValueDictionary()
"""The lock of each listener in each directory (invariant 3)."""


class _MemberUnavailable(Unavailable):
    """The member cannot serve the listener now, which is not the listener's fault."""


class Follower(Listener):
    """Stands for a ``ChangeListener`` among the member's listeners."""

    def __init__(
        self,
        name: str,
        listener: ChangeListener,
        replica: Replica,
        *,
        log_id: int,
        call: Callable[[Callable[[Done], None]], Any],
        submit: Submit,
    ) -> None:
        """``call`` and ``submit`` reach the member's thread; only ``call`` waits."""
        self._name = name
        self._listener = listener
        self._replica = replica
        self._log_id = log_id
        self._call = call
        self._submit = submit
        self.ready_timeout_s = listener.ready_timeout_s
        self.drain_timeout_s = listener.drain_timeout_s
        self._is_closed = False
        self._pause_ended = native.Event()
        self._thread_ended = native.Event()
        self._reported_call: float | None = None
        # The listener's thread writes the rest.
        self._stored: Cursor | None = None
        """The listener's cursor."""
        self._is_verified = False
        """True if that is known to be a position in this store."""
        self._has_subscribed = False
        self._is_pausing = False
        self._called_at: float | None = None
        """The start of the listener's current call."""
        self._retry_s = RETRY_MIN_S
        self._failures = 0
        self._gaps = 0

    # ----- on the member's thread

    def start(self, feed: Feed) -> None:
        self._feed = feed
        self._source = ChangeSource(
            self._replica, self._log_id, feed.store_ids, self._submit
        )
        # A fork inherits a lock that is held, but not the thread that would release it.
        place = os.getpid(), os.path.realpath(feed.directory or ""), self._name
        self._turn = _turns.setdefault(place, native.Lock())
        self._listener.start(feed)
        self._replica.listeners.on_tick.append(self._report_stall)
        name = f"revstore-{self._name}"
        native.Thread(target=self._run, name=name, daemon=True).start()

    def is_ready(self) -> bool:
        # Otherwise the first writes would reach a new listener as state, not as changes.
        is_due = self._has_turn(self._replica.term) and not self._failures
        return (self._has_subscribed or not is_due) and self._listener.is_ready()

    def on_committed(self, batch: CommittedBatch) -> None:
        self._listener.on_committed(batch)

    def needed_index(self) -> int | None:
        return self._listener.needed_index()

    def metrics(self) -> Sequence[Measurement]:
        prefix = "revstore_listener_" + re.sub(r"\W", "_", self._name, flags=re.ASCII)
        stored = self._stored
        return [
            Measurement(
                f"{prefix}_revision",
                "The last revision that the listener has stored.",
                stored.revision if stored else 0,
            ),
            Measurement(
                f"{prefix}_failures_total",
                "Calls of the listener that have raised an exception.",
                self._failures,
            ),
            Measurement(
                f"{prefix}_gaps_total",
                "Times that the listener could not resume, and has started over.",
                self._gaps,
            ),
            *self._listener.metrics(),
        ]

    def _report_stall(self) -> None:
        called_at = self._called_at
        if called_at is None or called_at == self._reported_call:
            return
        if native.monotonic() - called_at >= STALL_S:
            self._reported_call = called_at
            LOG.warn(f"a listener's call has taken {STALL_S:g} s", listener=self._name)

    def drain(self) -> bool:
        return all([self._drain_changes(), self._listener.drain()])

    def _drain_changes(self) -> bool:
        if self._is_pausing or self._replica.failure or self._replica.installing:
            return True
        stored = self._stored if self._is_verified else None
        if stored and self._source.next_revision(stored) > self._replica.store.revision:
            return True
        try:
            self._source.drain()
        except StorageError as exc:
            LOG.error(f"cannot read a listener's changes: {exc}", listener=self._name)
            return True
        return False

    def close(self) -> None:
        self._is_closed = True
        self._pause_ended.set()
        self._source.unsubscribe()
        if not self._thread_ended.wait(CLOSE_WAIT_S):
            LOG.warn("stopping without a listener that is busy", listener=self._name)

    # ----- on the listener's thread

    def _run(self) -> None:
        self._timed(self._turn.acquire)
        try:
            while not self._is_closed:
                pause_s = self._attempt()
                self._is_pausing = True
                self._pause_ended.wait(pause_s)
                self._is_pausing = False
            self._listener.close()
        except Exception:
            LOG.exception("cannot close a listener", listener=self._name)
        finally:
            self._turn.release()
            self._thread_ended.set()

    def _attempt(self) -> float:
        """Deliver changes until something prevents it; return how long to pause."""
        try:
            self._follow()
        except _MemberUnavailable as exc:
            LOG.debug(f"a listener waits for its member: {exc}", listener=self._name)
        except BaseException:  # Not even ``sys.exit`` may end the thread in silence.
            pause_s = self._retry_s
            self._retry_s = min(2 * pause_s, RETRY_MAX_S)
            self._failures += 1
            LOG.exception("a listener has failed", listener=self._name, retry_s=pause_s)
            return pause_s
        return RETRY_MIN_S

    def _follow(self) -> None:
        term = self._replica.term
        if not self._has_turn(term):
            return
        self._is_verified = False
        text = self._timed(self._listener.resume)
        self._stored = None if text is None else Cursor.decode(text)
        self._ask(self._feed.catch_up)
        while self._has_turn(term):
            begin = partial(self._source.begin, self._stored)
            start: Start = self._ask(partial(self._call, begin))
            self._is_verified = start.reason is None
            self._has_subscribed = True
            if start.reason is not None:
                self._start_over(start.cursor, start.reason)
            while (changes := start.subscription.take()) and self._has_turn(term):
                last = changes.last()
                cursor = Cursor(last.revision, self._log_id, checksum(last))
                batch = ChangeBatch(
                    changes, last.revision, cursor.encode(), self._previous()
                )
                self._timed(partial(self._listener.on_changes, batch))
                self._on_stored(cursor)
        self._submit(self._source.unsubscribe)

    def _has_turn(self, term: int) -> bool:
        """Return whether the listener may go on from what it has read in this term."""
        if self._is_closed:
            return False
        # In any other term, another leader may have moved the cursor.
        has_led = self._feed.is_leader() and self._replica.term == term
        return has_led or not self._listener.only_on_leader

    def _start_over(self, cursor: Cursor, reason: Reason) -> None:
        if self._stored is None:
            LOG.info("a new listener gets the current state", listener=self._name)
        else:
            LOG.warn(
                "a listener cannot resume, and starts over from the current state",
                listener=self._name,
                reason=reason.value,
                its_revision=self._stored.revision,
                revision=cursor.revision,
            )
        pairs = self._read_pairs(cursor.revision)
        state = State(pairs, cursor.revision, cursor.encode(), self._previous(), reason)
        self._timed(partial(self._listener.start_over, state))
        self._gaps += reason is not Reason.NEW
        self._on_stored(cursor)

    def _read_pairs(self, revision: int) -> Iterator[Change]:
        key: bytes | None = FIRST_KEY
        while key is not None:
            read = partial(self._source.read_page, revision, key)
            rows, key = self._ask(partial(self._call, read))
            for pair in map(KeyValue.FromString, rows):
                yield make_change(pair, pair.mod_revision, is_deleted=False)

    def _previous(self) -> str | None:
        return None if self._stored is None else self._stored.encode()

    def _on_stored(self, cursor: Cursor) -> None:
        self._stored = cursor
        self._is_verified = True
        self._retry_s = RETRY_MIN_S

    def _timed(self, call: Callable[[], T]) -> T:
        self._called_at = native.monotonic()
        try:
            return call()
        finally:
            self._called_at = None

    @staticmethod
    def _ask(request: Callable[[], T]) -> T:
        try:
            return request()
        except Unavailable as exc:
            raise _MemberUnavailable(f"{exc}") from None
