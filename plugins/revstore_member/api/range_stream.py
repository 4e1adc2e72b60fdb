"""The KV.RangeStream method.

Invariants:

1. All messages are read at one revision. If that is compacted before the last row was
   read, the call fails with COMPACTED, as in etcd.
2. Each message is a long read of its own. Nothing is pinned while we wait for the client,
   or for room for a large message.
3. Permissions are checked before each message. As in etcd, any other change to users or
   roles fails the call at its end, with AUTH_OLD_REVISION.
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
from revstore_member.api.room import has_room
from revstore_member.api.stream_access import StreamAccess
from revstore_member.replica.replica import Replica
from revstore_member.state.apply.validate import check_range_request
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.mvcc.reads.query import RangeQuery, totals_body
from revstore_member.state.mvcc.reads.ranges import read_range
from revstore_member.state.mvcc.reads.view import View
from revstore_member.state.mvcc.rows.records import messages_field
from revstore_member.state.plans import make_query
from revstore_member.state.requests import parse

INITIAL_BATCH_ROWS = 10
"""Row count for the first message. Later batches adapt to the target size."""

BATCH_ROWS_MAX = 10_000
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
        self._access = StreamAccess(replica, stream)
        self._span = (b"", b"")
        """The request's key and range end."""
        self._auth_revision = 0
        self._steps: Steps[None] | None = None
        """None once the whole range was read."""
        self._rows: deque[bytes] = deque()
        self._batch: list[bytes] = []
        self._batch_bytes = 0
        self._batch_rows = INITIAL_BATCH_ROWS
        self._expected_bytes = 0
        """The likely size of the next message."""
        self._revision = 0
        self._totals = b""
        self._read_revision = 0
        self._waits_for_client = False
        self._closed = False

    def on_message(self, message: bytes) -> None:
        with self._fail_on_error():
            request = parse(rpc_pb2.RangeRequest.FromString, message)
            check_range_request(request)
            _check_streamable(request)
            self._span = request.key, request.range_end
            info = self._access.identify()
            if request.serializable:
                self._begin(request, info, None)
            else:
                self._replica.read(partial(self._begin, request, info))

    def on_cancel(self) -> None:
        self._close()

    def on_writable(self) -> None:
        if self._waits_for_client:
            self._read_next()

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
            self._check_access(info)
            self._auth_revision, self._revision = auth.revision, store.revision
            query = make_query(request)
            self._read_revision = (
                query.revision if query.revision > 0 else store.revision
            )
            self._steps = self._read(
                store.view(query.revision, STREAM_READ_ROWS), query
            )
            self._read_next()

    def _read_next(self) -> None:
        """Start reading the next message, if the client is ready for it."""
        self._waits_for_client = not self._stream.writable()
        if self._waits_for_client or self._closed:
            return
        if has_room(self._stream, self._expected_bytes, self._on_room):
            self._on_room(None)

    def _on_room(self, error: ApiError | None) -> None:
        if error is not None:
            self._on_batch(error)
        else:
            self._replica.long_reads.run(
                self._fill_batch(), self._on_batch, lambda: self._closed
            )

    def _on_batch(self, error: ApiError | None) -> None:
        with self._fail_on_error():
            if error is not None:
                raise error.fresh()
            self._access.recheck(self._check_access)
            self._send_batch()

    def _check_access(self, info: AuthInfo | None) -> None:
        self._replica.auth.check_range(info, *self._span)

    def _send_batch(self) -> None:
        target = self._replica.max_request_bytes
        rows, size = self._batch, self._batch_bytes
        self._batch, self._batch_bytes = [], 0
        if not self._rows:
            self._finish(rows)
            return
        self._stream.send(_wrap(messages_field(KVS, rows)))
        self._expected_bytes = size
        if size < target // 2:
            self._expected_bytes *= 2
            self._batch_rows = min(self._batch_rows * 2, BATCH_ROWS_MAX)
        elif size > target * 2:
            self._batch_rows = max(self._batch_rows // 2, 1)
        self._read_next()

    def _fill_batch(self) -> Steps[None]:
        """Collect the next message's rows. Raises: ApiError, StorageError."""
        store = self._replica.store
        if self._steps is not None and self._read_revision < store.compact_revision:
            raise errors.COMPACTED.fresh()
        with store.pin(self._read_revision):
            while not self._take_rows() and self._steps is not None:
                if advance(self._steps):
                    yield
                else:
                    self._steps = None

    def _take_rows(self) -> bool:
        """Move rows to the next message; return True if some do not fit."""
        target = self._replica.max_request_bytes
        while self._rows:
            if len(self._batch) >= self._batch_rows or self._batch_bytes >= target:
                return True
            self._batch.append(self._rows.popleft())
            self._batch_bytes += len(self._batch[-1])
        return False

    def _read(self, view: View, query: RangeQuery) -> Steps[None]:
        totals = yield from read_range(view, query, self._rows.extend)
        self._totals = totals_body(totals.more, totals.keys)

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
