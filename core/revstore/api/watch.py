"""The service etcdserverpb.Watch.

Invariants:

1. Permissions are checked when a watcher is created. It continues when the token
   expires, as in etcd.
2. A rejected create request gets a response on the stream. Only malformed messages end
   the stream.
3. The number of unread responses to requests is limited.
"""

from __future__ import annotations

from revstore import errors
from revstore.api.messages import identify
from revstore.errors import ApiError
from revstore.interfaces.transport import Method, MethodKind, Stream, StreamHandler
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import parse

WATCH = "/etcdserverpb.Watch/Watch"

UNREAD_ANSWERS_MAX = 65_536
"""Maximum responses to requests while the client does not read."""


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""

    def open_watch(stream: Stream) -> StreamHandler:
        return WatchHandler(replica, stream)

    return [Method(WATCH, MethodKind.BIDI_STREAM, stream=open_watch)]


def status_text(error: ApiError) -> str:
    """Format an error for ``cancel_reason``, as Go formats a gRPC status."""
    name = errors.Code(error.code).name.title().replace("_", "")
    # Go spells these two differently.
    name = {"Ok": "OK", "Cancelled": "Canceled"}.get(name, name)
    return f"rpc error: code = {name} desc = {error.message}"


class StreamSink:
    """Adds headers to the hub's responses."""

    __slots__ = ("_header", "_header_no_revision", "_send", "writable")

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._header = replica.header
        self._header_no_revision = replica.header_no_revision
        self._send = stream.send
        self.writable = stream.writable

    def send(self, header_revision: int, body: bytes) -> None:
        """See WatchSink."""
        header = (
            self._header(header_revision)
            if header_revision
            else self._header_no_revision()
        )
        self._send(header + body)


class WatchHandler(StreamHandler):
    """A Watch stream."""

    __slots__ = ("_replica", "_stream", "_unread", "_watch")

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self._stream = stream
        self._unread = 0
        self._watch = replica.hub.open_stream(StreamSink(replica, stream))

    def on_message(self, message: bytes) -> None:
        """Handle a request; one without a variant is ignored, as in etcd."""
        try:
            request = parse(rpc_pb2.WatchRequest.FromString, message)
        except ApiError as exc:
            self._fail(exc)
            return
        if self._stream.writable():
            self._unread = 0
        else:
            self._unread += 1
            if self._unread > UNREAD_ANSWERS_MAX:
                self._fail(errors.TOO_MANY_REQUESTS)
                return
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            self._watch.cancel(request.cancel_request.watch_id)
        elif kind == "progress_request":
            self._watch.progress()

    def _create(self, request: rpc_pb2.WatchCreateRequest) -> None:
        replica = self._replica
        try:
            if replica.auth.enabled:
                info = identify(replica, self._stream)
                key = request.key or b"\0"
                replica.auth.check_range(info, key, request.range_end)
        except ApiError as exc:
            self._watch.refuse(status_text(exc))
            return
        self._watch.create(request)

    def on_cancel(self) -> None:
        """Release the resources of a canceled stream."""
        self._watch.close()

    def on_writable(self) -> None:
        """Continue when the client reads again."""
        self._unread = 0
        self._watch.on_writable()

    def _fail(self, error: ApiError) -> None:
        self._watch.close()
        self._stream.fail(error)
