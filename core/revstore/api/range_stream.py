"""The KV.RangeStream method.

Invariants:

1. All chunks are read at one revision, which the first chunk pins.
2. Each step reads from the store at most ``READS_PER_STEP`` times, and sends at most
   one message.
3. Permissions are checked before the first chunk. If users or roles change mid-stream,
   the call fails with AUTH_OLD_REVISION.
4. The rows alone decide where a message ends, however the store divides them into pages.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from revstore import errors
from revstore.common.steps import Steps, advance
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Stream, StreamHandler
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.replica.replica import Replica
from revstore.requests import parse
from revstore.state.apply.validate import check_range_request
from revstore.state.auth.info import AuthInfo
from revstore.state.mvcc.query import RangeQuery, totals_body
from revstore.state.mvcc.ranges import read_range
from revstore.state.mvcc.records import messages_field
from revstore.state.plans import make_query

INITIAL_BATCH_ROWS = 10
"""Row count for the first message. Later batches adapt to the target size."""

BATCH_ROWS_MAX = 10_000
READS_PER_STEP = 8
STREAM_READ_ROWS = 32
"""Rows to fetch from the store at a time. This bounds memory use for large values."""

KVS = 2
"""Field number of the rows in a RangeResponse."""

CUSTOM_SORT = ApiError(
    errors.Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders"
)
REVISION_FILTER = ApiError(
    errors.Code.UNIMPLEMENTED, "RangeStream does not support revision filters"
)


def _check_streamable(request: rpc_pb2.RangeRequest) -> None:
    # As in Range, a sort target without an order means ascending.
    if request.sort_target != request.KEY or request.sort_order == request.DESCEND:
        raise CUSTOM_SORT.fresh()
    if (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    ):
        raise REVISION_FILTER.fresh()


class RangeStreamer(StreamHandler):
    """Streams a range in messages that grow toward the request size limit.

    Only the last message includes the header, ``more`` and ``count``.
    """

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self._stream = stream
        self._auth_revision = 0
        self._steps: Steps[None] | None = None
        """None once the whole range was read."""
        self._rows: deque[bytes] = deque()
        self._batch: list[bytes] = []
        self._batch_bytes = 0
        self._batch_rows = INITIAL_BATCH_ROWS
        self._revision = 0
        self._totals = b""
        self._scheduled = False
        self._closed = False

    def on_message(self, message: bytes) -> None:
        with self._fail_on_error():
            request = parse(rpc_pb2.RangeRequest.FromString, message)
            check_range_request(request)
            _check_streamable(request)
            info = self._replica.authenticate(self._stream.metadata())
            if request.serializable:
                self._begin(request, info, None)
            else:
                self._replica.read(partial(self._begin, request, info))

    def on_cancel(self) -> None:
        self._close()

    def on_writable(self) -> None:
        self._schedule_step()

    def _begin(
        self,
        request: rpc_pb2.RangeRequest,
        info: AuthInfo | None,
        error: ApiError | None,
    ) -> None:
        if self._closed:
            return
        store, auth = self._replica.store, self._replica.auth
        with self._fail_on_error():
            if error is not None:
                raise error.fresh()
            auth.check_range(info, request.key, request.range_end)
            self._auth_revision, self._revision = auth.revision, store.revision
            self._steps = self._read(make_query(request))
            self._send_next()

    def _schedule_step(self) -> None:
        if not self._scheduled and not self._closed:
            self._scheduled = True
            self._replica.schedule(self._resume)

    def _resume(self) -> None:
        self._scheduled = False
        if not self._closed and self._stream.writable():
            with self._fail_on_error():
                self._send_next()

    def _send_next(self) -> None:
        target = self._replica.max_request_bytes
        if not self._fill_batch(target):
            self._schedule_step()
            return
        rows, size = self._batch, self._batch_bytes
        self._batch, self._batch_bytes = [], 0
        if not self._rows:
            self._finish(rows)
            return
        self._stream.send(_wrap(messages_field(KVS, rows)))
        if size < target // 2:
            self._batch_rows = min(self._batch_rows * 2, BATCH_ROWS_MAX)
        elif size > target * 2:
            self._batch_rows = max(self._batch_rows // 2, 1)
        self._schedule_step()

    def _fill_batch(self, target: int) -> bool:
        """Add one step's rows to the next message; return True if it is complete."""
        rows, buffered = self._batch, self._rows
        # Count reads, not rows: at an old revision, many reads may find no row.
        for _ in range(READS_PER_STEP):
            if not buffered:
                self._fetch()
            while buffered:
                # A row is left over, so this message is not the last.
                if len(rows) >= self._batch_rows or self._batch_bytes >= target:
                    return True
                rows.append(buffered.popleft())
                self._batch_bytes += len(rows[-1])
            if self._steps is None:
                return True
        return False

    def _read(self, query: RangeQuery) -> Steps[None]:
        store = self._replica.store
        view = store.view(query.revision, STREAM_READ_ROWS)
        with store.pin(query.revision if query.revision > 0 else store.revision):
            totals = yield from read_range(view, query, self._rows.extend)
        self._totals = totals_body(totals.more, totals.keys)

    def _fetch(self) -> None:
        if self._steps is not None and not advance(self._steps):
            self._steps = None

    def _finish(self, rows: list[bytes]) -> None:
        if self._replica.auth.revision != self._auth_revision:
            raise errors.AUTH_OLD_REVISION.fresh()
        header = self._replica.header(self._revision)
        self._stream.send(_wrap(header + messages_field(KVS, rows) + self._totals))
        self._close()
        self._stream.finish()

    @contextmanager
    def _fail_on_error(self) -> Iterator[None]:
        try:
            yield
        except ApiError as error:
            self._close()
            self._stream.fail(error)
        except StorageError as error:
            self._close()
            self._stream.fail(errors.storage_failure(error))

    def _close(self) -> None:
        self._closed = True
        steps, self._steps = self._steps, None
        if steps is not None:
            steps.close()


def _wrap(body: bytes) -> bytes:
    """Wrap a serialized RangeResponse in a RangeStreamResponse."""
    return b"\x0a" + varint(len(body)) + body
