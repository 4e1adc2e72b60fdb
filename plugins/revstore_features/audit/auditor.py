"""Records the writes of a member's own clients, and the leases that it expires.

Only the member that receives a write knows its address, so only that member records it.

Invariants:

1. Every deleted key gets a line. For a range or a lease, the keys are read from the
   history afterwards. If that is not possible, a line says so.
2. Long work runs in steps, and at most ``BACKLOG_BYTES_MAX`` of it waits.
3. No failure here affects a write or stops the member. It counts as a dropped record.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import partial

from msgspec.structs import replace

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    BatchFunction,
    Call,
    CallBatch,
    Method,
    UnaryFunction,
)
from revstore.types import Event
from revstore_features.audit.calls import (
    AuditedBatch,
    AuditedCall,
    OnWrite,
    may_have_run,
)
from revstore_features.audit.records import (
    DELETE_RANGE,
    PUT,
    TXN,
    Fields,
    Origin,
    describe_write,
    key_deletion,
    lease_field,
)
from revstore_features.audit.writer import AuditWriter
from revstore_member.replica.components import Component, Revocation
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.store import certificate_name

LOG = logs.get(__name__)

LINES_PER_STEP = 128
RANGE_KEYS_MAX = 100_000
"""Listing more keys would rotate the older lines away. The range's own line covers them."""
BACKLOG_BYTES_MAX = 64 * 1024 * 1024
WORK_OVERHEAD_BYTES = 1024
RETRY_S = 0.01
_WAIT = object()
"""Yielded by a step that cannot go on yet."""


class Auditor(Component):
    """Passes the outcome of each write to the audit log."""

    def __init__(self, replica: Replica, writer: AuditWriter) -> None:
        self._replica = replica
        self.writer = writer
        self._backlog: deque[tuple[Steps[None], int]] = deque()
        """Unfinished work, and the memory that each piece holds."""
        self._backlog_bytes = 0
        self._chore = replica.make_chore(self._work)
        self._is_closing = False
        replica.events.revocation_finished.add(self._on_revocation)

    def tick(self, now: float) -> None:
        self.writer.wake()
        if self._backlog:
            self._chore.start()  # It ends while a snapshot is installed.

    def close(self) -> None:
        """Finish the log. The member must have stopped, with its store still open."""
        self._is_closing = True
        while self._work():
            pass
        self.writer.close()

    # ----- observing

    def intercept(self, method: Method) -> Method:
        path, unary, batch = method.path, method.unary, method.batch
        if path not in (PUT, DELETE_RANGE, TXN):
            return method
        return replace(
            method,
            unary=unary and partial(self._serve_call, path, unary),
            batch=batch and partial(self._serve_batch, path, batch),
        )

    def _serve_call(
        self, path: str, serve: UnaryFunction, call: Call, message: bytes
    ) -> None:
        on_write = self._observer(path, call.metadata())
        serve(AuditedCall(call, message, on_write), message)

    def _serve_batch(
        self,
        path: str,
        serve: BatchFunction,
        calls: CallBatch,
        messages: Sequence[bytes],
    ) -> bool:
        on_write = self._observer(path, calls.metadata())
        return serve(AuditedBatch(calls, messages, on_write), messages)

    def _observer(self, path: str, metadata: Mapping[str, str]) -> OnWrite:
        # The user is looked up now, because the token may be gone by the response.
        caller = self._replica.auth.peek(metadata)
        certificate = certificate_name(metadata)

        def on_write(address: str, request: bytes, response: bytes | None) -> None:
            origin = Origin(caller, address, certificate)
            steps = self._log_write(origin, path, request, response)
            self._begin(steps, len(request) + len(response or b""))

        return on_write

    def _on_revocation(self, revocation: Revocation) -> None:
        outcome = revocation.outcome
        if not isinstance(outcome, ApiError):
            self._begin(self._log_revocation(revocation, outcome.revision), 0)
        elif may_have_run(outcome):
            self._begin(self._log_revocation(revocation, None), 0)

    # ----- describing

    def _log_write(
        self, origin: Origin, path: str, request: bytes, response: bytes | None
    ) -> Steps[None]:
        revision, changes = describe_write(path, request, response)
        common = origin.fields(datetime.now(UTC), revision)
        range_keys = 0
        listed: set[tuple[str, str | None]] = set()
        for number, change in enumerate(changes, 1):
            self.writer.add(common | change)
            range_keys += change.get("deleted", 0)
            if change["op"] == "delete":
                listed.add(_key_of(change))
            if not number % LINES_PER_STEP:
                yield
        if range_keys > RANGE_KEYS_MAX:
            self.writer.add(common | {"op": "unlisted", "reason": "too many keys"})
        elif range_keys:
            yield from self._log_deleted_keys(common, {"cause": "delete-range"}, listed)

    def _log_revocation(
        self, revocation: Revocation, revision: int | None
    ) -> Steps[None]:
        origin = Origin()
        if call := revocation.call:
            origin = Origin(
                revocation.caller, call.peer(), certificate_name(call.metadata())
            )
        common = origin.fields(datetime.now(UTC), revision)
        op = "revoke" if call else "expire"
        lease = lease_field(revocation.lease)
        self.writer.add(common | {"op": op} | lease)
        if revision:
            yield from self._log_deleted_keys(common, {"cause": op} | lease, set())

    def _log_deleted_keys(
        self, common: Fields, cause: Fields, listed: set[tuple[str, str | None]]
    ) -> Steps[None]:
        """Add a line for each key that a revision deleted, unless it has one already."""
        yield  # The caller may be in the middle of applying entries.
        try:
            events = yield from self._read_events(common["revision"])
        except ApiError as error:
            self.writer.add(
                common | {"op": "unlisted", "reason": error.message} | cause
            )
            self.writer.count_dropped()
            return
        for number, change in enumerate(_deletions(events), 1):
            if _key_of(change) not in listed:
                self.writer.add(common | change | cause)
            if not number % LINES_PER_STEP:
                yield
                while self.writer.is_half_full and not self._is_closing:
                    yield _WAIT

    def _read_events(self, revision: int) -> Steps[list[Event]]:
        """Raises: ApiError if the history no longer has the revision, or not yet."""
        replica, store = self._replica, self._replica.store
        while not self._is_closing and store.history_revision < revision:
            yield _WAIT
        if replica.failure or replica.installing or store.history_revision < revision:
            raise errors.STOPPED.fresh()
        # A compaction at this very revision would remove its deletions meanwhile.
        if revision <= store.compact_revision:
            raise errors.COMPACTED.fresh()
        layers = store.layers
        with closing(store.read_events(revision, 1, 0)) as steps:
            while (
                not (replica.failure or replica.installing) and store.layers is layers
            ):
                try:
                    next(steps)
                except StopIteration as end:
                    events: list[Event] = end.value[0]
                    return events
                yield
        raise errors.INSTALLING.fresh()

    # ----- working in steps

    def _begin(self, steps: Steps[None], size: int) -> None:
        """Run the first step, which is all that most writes need, and queue the rest."""
        if self._advance(steps) is False:
            return
        if self._backlog_bytes >= BACKLOG_BYTES_MAX:
            self.writer.count_dropped()
            return
        self._backlog.append((steps, size + WORK_OVERHEAD_BYTES))
        self._backlog_bytes += size + WORK_OVERHEAD_BYTES
        self._chore.start()

    def _work(self) -> bool:
        if not self._backlog:
            return False
        state = self._advance(self._backlog[0][0])
        if state is _WAIT:
            self._chore.start_after(RETRY_S)
            return False
        if state is False:
            self._backlog_bytes -= self._backlog.popleft()[1]
        return bool(self._backlog)

    def _advance(self, steps: Steps[None]) -> object:
        """Run a step; return what it yields, or False if it was the last."""
        try:
            return next(steps, False)
        except Exception:
            LOG.exception("failed to describe a write for the audit log")
            self.writer.count_dropped()
            return False


def _deletions(events: Sequence[Event]) -> Iterator[Fields]:
    return (key_deletion(event.key) for event in events if event.deleted)


def _key_of(change: Fields) -> tuple[str, str | None]:
    return change["key"], change.get("key_base64")
