"""The method RangeStream, which reads a range in several messages.

Invariants:

1. All chunks are read at one revision, which the first chunk pins.
2. Each step reads the rows of one message at most.
3. Permissions are checked before the first chunk. If users or roles change while chunks
   are read, the call returns AUTH_OLD_REVISION.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Stream, StreamHandler
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore.replica.replica import Replica
from revstore.state.apply.kv import query_of
from revstore.state.apply.validate import check_range_request
from revstore.state.auth.info import AuthInfo
from revstore.state.mvcc.query import RangeResult, totals_body
from revstore.state.mvcc.records import messages_field

STREAM_ROWS_FIRST = 10
"""Rows in the first message; later ones are adapted to the target size."""

STREAM_ROWS_MAX = 10_000
STREAM_READ_ROWS = 32
"""Rows read from the store per step; limits memory for large values."""

KVS = 2
"""Field number of the rows in a RangeResponse."""

CUSTOM_SORT = ApiError(
    errors.Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders"
)
REVISION_FILTER = ApiError(
    errors.Code.UNIMPLEMENTED, "RangeStream does not support revision filters"
)

_parse_range = rpc_pb2.RangeRequest.FromString
_NONE, _ASCEND = rpc_pb2.RangeRequest.NONE, rpc_pb2.RangeRequest.ASCEND
_KEY = rpc_pb2.RangeRequest.KEY


def has_filter(request: rpc_pb2.RangeRequest) -> bool:
    """True if the request filters rows by revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def is_last(chunk: RangeResult) -> bool:
    """Whether a chunk of ``Store.range_chunks`` ends the range: ``count`` is set on the
    last one only, and an empty range has ``more`` unset."""
    return bool(chunk.count) or not chunk.more


class RangeStreamer(StreamHandler):
    """One RangeStream: messages that grow towards the request limit, then the totals.

    Only the last message has header, ``more`` and ``count``.
    """

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self._stream = stream
        self._request = rpc_pb2.RangeRequest()
        self._info: AuthInfo | None = None
        self._auth_revision = 0
        self._chunks: Iterator[RangeResult] | None = None
        self._rows: deque[bytes] = deque()
        self._batch = STREAM_ROWS_FIRST
        self._revision = 0
        self._totals = b""
        self._exhausted = False
        """Whether the last chunk was read, and ``_totals`` with it."""
        self._scheduled = False
        self._over = False

    def on_message(self, message: bytes) -> None:
        """Handle the request."""
        try:
            request = self._request = _parse_range(message)
            check_range_request(request)
            if request.sort_order != _NONE and not (
                request.sort_order == _ASCEND and request.sort_target == _KEY
            ):
                raise CUSTOM_SORT.fresh()
            if has_filter(request):
                raise REVISION_FILTER.fresh()
            # A unary range sorts by a target without an order; a stream has key order.
            request.ClearField("sort_target")
            if self._replica.auth.enabled:
                self._info = self._replica.authenticate(self._stream.metadata())
        except ApiError as error:
            self._fail(error)
        except DecodeError as error:
            self._fail(errors.bad_request(str(error)))
        else:
            if request.serializable:
                self._begin(None)
            else:
                self._replica.read(self._begin)

    def on_cancel(self) -> None:
        """Release the read view when the client disconnects."""
        self._close()

    def on_writable(self) -> None:
        """Continue when the client reads again."""
        self._later()

    def _begin(self, error: ApiError | None) -> None:
        if self._over:
            return
        if error is not None:
            self._fail(error)
            return
        request, store = self._request, self._replica.store
        auth = self._replica.auth
        try:
            if auth.enabled:
                auth.check_range(self._info, request.key, request.range_end)
            self._auth_revision = auth.revision
            self._revision = store.revision
            self._chunks = store.range_chunks(query_of(request), rows=STREAM_READ_ROWS)
            self._fetch()
        except ApiError as refused:
            self._fail(refused)
            return
        except StorageError as failed:
            self._fail(errors.storage_failure(failed))
            return
        self._step()

    def _later(self) -> None:
        if not self._scheduled and not self._over:
            self._scheduled = True
            self._replica.schedule(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        if self._over or not self._stream.writable():
            return
        try:
            self._step()
        except ApiError as error:
            self._fail(error)
        except StorageError as error:
            self._fail(errors.storage_failure(error))

    def _step(self) -> None:
        """Send the next message."""
        target = self._replica.max_request_bytes
        rows, size = self._take(target)
        if not self._rows:
            self._finish(rows)
            return
        self._stream.send(_message(messages_field(KVS, rows)))
        if size < target // 2:
            self._batch = min(self._batch * 2, STREAM_ROWS_MAX)
        elif size > target * 2:
            self._batch = max(self._batch // 2, 1)
        self._later()

    def _take(self, target: int) -> tuple[list[bytes], int]:
        """Return the rows of the next message and their size."""
        rows: list[bytes] = []
        size = 0
        waiting = self._rows
        while waiting and len(rows) < self._batch and size < target:
            row = waiting.popleft()
            rows.append(row)
            size += len(row)
            if not waiting:
                self._fetch()
        return rows, size

    def _fetch(self) -> None:
        """Read ahead, so that the last message is known to be the last."""
        while not self._rows and not self._exhausted and self._chunks is not None:
            chunk = next(self._chunks)
            self._rows.extend(chunk.kvs)
            if is_last(chunk):
                self._exhausted = True
                self._totals = totals_body(chunk.more, chunk.count)

    def _finish(self, rows: list[bytes]) -> None:
        if self._replica.auth.revision != self._auth_revision:
            self._fail(errors.AUTH_OLD_REVISION)
            return
        body = (
            self._replica.header(self._revision)
            + messages_field(KVS, rows)
            + self._totals
        )
        self._stream.send(_message(body))
        self._close()
        self._stream.finish()

    def _fail(self, error: ApiError) -> None:
        self._close()
        self._stream.fail(error)

    def _close(self) -> None:
        self._over = True
        close = getattr(self._chunks, "close", None)
        self._chunks = None
        if close is not None:
            close()


def _message(body: bytes) -> bytes:
    """Wrap a serialized RangeResponse in a RangeStreamResponse."""
    return b"\x0a" + varint(len(body)) + body
