"""The route of a read: wait for the barrier, check permissions, read, respond.

Invariants:

1. A read identifies the caller before its barrier and checks permissions after it. If
   users or roles change in between, it fails with AUTH_OLD_REVISION.
2. Calls that arrive together share a barrier, and are answered together while their
   responses are short.
3. Long reads are spread over several loop iterations (``serving.long_reads``).
4. A large response that has no room is dropped, and read again once it has (``room``).
   It needs no new barrier: the later state is also one from within the call.
5. Short reads, which may each wait for the disk, hold the loop for about ``TURN_S``.
   Any others continue in the next iteration, without a new barrier either.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from io import BytesIO
from typing import Any, NamedTuple, TypeVar

from revstore import errors
from revstore.common.histogram import Durations
from revstore.common.native import perf_counter
from revstore.common.steps import Steps, finish, within
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import SMALL_RESPONSE_BYTES, Call, CallBatch, OnRoom
from revstore_member.api.messages import join_in_steps, on_success, reply_parts
from revstore_member.api.room import RowBytes, has_room, while_room
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.busy_wait import BusyWait
from revstore_member.state.apply.kv import key_body
from revstore_member.state.apply.txn import read_txn
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.mvcc.history.history import PAGE_BYTES
from revstore_member.state.mvcc.reads.query import RangeQuery, totals_body
from revstore_member.state.mvcc.reads.ranges import Totals
from revstore_member.state.mvcc.rows.records import messages_field
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS
from revstore_member.state.plans import TxnPlan

T = TypeVar("T")

BATCH_RESPONSE_BYTES_MAX = 64 * 1024
"""Larger responses are sent one by one, so that they are not all in memory at once."""

TURN_S = 0.05

_KVS_FIELD = 2
"""The number of ``RangeResponse.kvs``."""


class LongResponse(NamedTuple):
    """A response that is still being read."""

    steps: Steps[bytes]
    """These must be exhausted or closed."""
    size: RowBytes


Response = bytes | LongResponse


class Reader:
    """Serves one kind of read."""

    def __init__(
        self,
        replica: Replica,
        read: Callable[[Replica, bytes, Any], Response],
        authorize: Callable[[AuthInfo | None, Any], None],
        durations: Durations | None = None,
    ) -> None:
        """``read`` reads the local store, given the response header and the request."""
        self.replica = replica
        self.read = read
        self.authorize = authorize
        self._durations = durations or Durations()
        polls = replica.mode.polls_after_reads
        self._busy_wait = BusyWait(replica.shell) if polls else None
        self._now = replica.clock.now
        self._members = replica.member_summary
        self._used_s = 0.0
        """The time spent in reads since this last let the loop go on."""
        self._postponed: deque[Callable[[], None]] = deque()

    def submit(
        self, call: Call, request: Any, info: AuthInfo | None, is_serializable: bool
    ) -> None:
        """Serve a validated request."""
        if busy_wait := self._busy_wait:
            busy_wait.on_request(call.peer())
        if is_serializable:
            self._serve(call, request, info, None)
        else:
            self.replica.read(partial(self._serve, call, request, info))
        # With other members, the response comes later, and they may need this CPU.
        if busy_wait and self._members.is_only_member:
            busy_wait.on_response()

    def maybe_submit_all(
        self,
        calls: CallBatch,
        requests: Sequence[Any],
        info: AuthInfo | None,
        serializable: set[bool],
    ) -> bool:
        """Serve validated requests together, if all or none of them need a barrier."""
        if serializable == {True}:
            self._serve_all(calls, requests, info, None)
        elif serializable == {False}:
            self.replica.read(partial(self._serve_all, calls, requests, info))
        return len(serializable) == 1

    def _serve(
        self, call: Call, request: Any, info: AuthInfo | None, error: ApiError | None
    ) -> None:
        if self._used_s >= TURN_S:
            self._postpone(partial(self._serve_again, call, request, info, error))
            return
        started_at = perf_counter()
        response = error or self._try(self.replica.header(), request, info)
        self._respond(call, request, info, response, started_at)

    def _serve_again(
        self, call: Call, request: Any, info: AuthInfo | None, error: ApiError | None
    ) -> None:
        """Serve a read that has waited for room or for its turn."""
        stopped = errors.STOPPED if self.replica.stopped else None
        self._serve(call, request, info, error or stopped)

    def _postpone(self, serve: Callable[[], None]) -> None:
        if not self._postponed:
            self.replica.schedule(self._take_turn)
        self._postponed.append(serve)

    def _take_turn(self) -> None:
        self._used_s = 0.0
        try:
            while self._postponed and self._used_s < TURN_S:
                self._postponed.popleft()()
        finally:
            if self._postponed:
                self.replica.schedule(self._take_turn)

    def _serve_all(
        self,
        calls: CallBatch,
        requests: Sequence[Any],
        info: AuthInfo | None,
        error: ApiError | None,
    ) -> None:
        started_at = perf_counter()
        header = self.replica.header()
        ready: list[Response | ApiError] = []
        responses: list[bytes] = []
        for request in requests:
            if self._used_s >= TURN_S:
                break
            response = error or self._try(header, request, info)
            if type(response) is not bytes or len(response) > BATCH_RESPONSE_BYTES_MAX:
                ready.append(response)
                break
            responses.append(response)
        else:
            count = len(responses)
            self._durations.share(perf_counter() - started_at, count, count)
            calls.reply(responses)
            return
        # An error, a long response or the turn's end has ended the batch. Each call now
        # goes its own way.
        ready[:0] = responses
        each_s = (perf_counter() - started_at) / max(len(ready), 1)
        for position, call in enumerate(calls.split()):
            if position < len(ready):
                began_at = perf_counter() - each_s
                self._respond(call, requests[position], info, ready[position], began_at)
            else:
                self._serve(call, requests[position], info, error)

    def _try(
        self, header: bytes, request: Any, info: AuthInfo | None
    ) -> Response | ApiError:
        began_at = self._now()
        try:
            if self.replica.auth.enabled:
                self.authorize(info, request)
            return self.read(self.replica, header, request)
        except ApiError as error:
            # The traceback would form a reference cycle with the caller's frame.
            return error.with_traceback(None)
        except StorageError as error:
            return errors.storage_failure(error)
        finally:
            self._used_s += self._now() - began_at

    def _respond(
        self,
        call: Call,
        request: Any,
        info: AuthInfo | None,
        response: Response | ApiError,
        started_at: float,
    ) -> None:
        if isinstance(response, bytes):
            if len(response) <= SMALL_RESPONSE_BYTES:
                self._durations.succeeded.observe(perf_counter() - started_at)
                call.reply(response)
            elif call.claim_room(
                len(response), partial(self._serve_again, call, request, info)
            ):
                self._durations.succeeded.observe(perf_counter() - started_at)
                reply_parts(call, [response])
        elif isinstance(response, ApiError):
            self._durations.failed.observe(perf_counter() - started_at)
            call.fail(response)
        else:
            on_room = partial(self._serve_again, call, request, info)
            done = partial(self._finish, call, on_room, started_at)
            steps = while_room(call, response.steps, response.size, on_room)
            self.replica.long_reads.run(steps, done, call.cancelled)

    def _finish(
        self,
        call: Call,
        on_room: OnRoom,
        started_at: float,
        result: bytes | ApiError | None,
    ) -> None:
        """Respond, unless the read has to wait for room."""
        if result is None:
            return
        if isinstance(result, bytes) and not has_room(call, len(result), on_room):
            return
        has_succeeded = not isinstance(result, ApiError)
        self._durations.share(perf_counter() - started_at, 1, has_succeeded)
        on_success(call, lambda message: reply_parts(call, [message]))(result)


def range_response(replica: Replica, header: bytes, query: RangeQuery) -> Response:
    """Read a key or a range, in steps if it is large."""
    if not query.end:
        return header + key_body(query, replica.store.get(query.key, query.revision))
    response = _RangeResponse(header)
    scan = replica.store.begin_range(query, response.add, response.add_kvs)
    if isinstance(scan, Totals):
        return response.finish(scan)[0]
    return LongResponse(_in_steps(replica, scan, response.finish), response)


class _RangeResponse(RowBytes):
    """Collects a range's rows. A typical response is written in one piece."""

    __slots__ = ("_encoded", "_rows", "_size", "_written")

    def __init__(self, header: bytes) -> None:
        self.count = 0
        # The response consists of ``_written``, ``_encoded`` and ``_rows``, in order.
        self._written: BytesIO | None = None
        self._encoded = [header]
        self._rows: list[bytes] = []
        self._size = 0
        """The size of the rows that are not in ``_written``."""

    def add(self, rows: list[bytes]) -> None:
        self._rows += rows
        self._grow(sum(map(len, rows)))

    def add_kvs(self, pieces: list[bytes]) -> None:
        if self._rows:
            self._encoded.append(messages_field(_KVS_FIELD, self._rows))
            self._rows = []
        self._encoded += pieces
        self._grow(sum(map(len, pieces)))

    def _grow(self, size: int) -> None:
        self._size += size
        self.count += size
        is_large = self._size > PAGE_BYTES or len(self._rows) > 2 * PAGE_ROWS
        if is_large or self._written is not None:
            self._write(b"")

    def finish(self, totals: Totals) -> list[bytes]:
        tail = totals_body(*totals)
        if self._written is not None:
            self._write(tail)
            return [self._written.getvalue()]
        if len(self._encoded) == 1:
            return [messages_field(_KVS_FIELD, self._rows, self._encoded[0], tail)]
        if self._rows:
            tail = messages_field(_KVS_FIELD, self._rows, b"", tail)
        return [b"".join([*self._encoded, tail])]

    def _write(self, tail: bytes) -> None:
        self._written = self._written or BytesIO()
        self._written.writelines(self._encoded)
        self._written.write(messages_field(_KVS_FIELD, self._rows, b"", tail))
        self._encoded = []
        self._rows = []
        self._size = 0


def txn_response(replica: Replica, header: bytes, plan: TxnPlan) -> Response:
    """Run a read-only transaction, in steps if it has ranges."""
    store = replica.store
    if not plan.has_ranges:
        return b"".join([header, *finish(read_txn(store.begin_read(), plan))])
    size = RowBytes()
    steps = store.read(lambda txn: read_txn(txn, plan, size.add))
    return LongResponse(_in_steps(replica, steps, lambda body: [header, *body]), size)


def _in_steps(
    replica: Replica, steps: Steps[T], encode: Callable[[T], list[bytes]]
) -> Steps[bytes]:
    """Run an authorized read, then join the parts from ``encode``."""
    auth_revision = replica.auth.revision

    def respond() -> Steps[bytes]:
        parts = encode((yield from steps))
        # The user may have lost the permission between two steps.
        if replica.auth.revision != auth_revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        return (yield from join_in_steps(parts))

    # ``steps`` must be closed even if the read is canceled before it starts.
    return within(closing(steps), respond())
