"""The etcdserverpb.Watch service.

Invariants:

1. A watcher is canceled when an entry or snapshot takes away its user's permission,
   before any later event is sent. Events themselves are never checked.
2. A rejected or canceled watcher is reported in a response, and the others go on. Only
   malformed messages, ``LOGIN_REQUIRED`` and a data mismatch close the stream.
"""

from __future__ import annotations

from functools import partial

from revstore import errors
from revstore.common.call_metadata import LAST_PROGRESS
from revstore.errors import ApiError
from revstore.interfaces.transport import Method, Stream, StreamHandler
from revstore.proto import rpc_pb2
from revstore_member.api.gate import mismatch_error
from revstore_member.api.messages import stream_method
from revstore_member.api.stream_access import LOGIN_REQUIRED, StreamAccess
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.denial import DenialError
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.permissions import UserPermissions
from revstore_member.state.requests import parse
from revstore_member.state.watch.stream import WatchStream
from revstore_member.state.watch.watcher import Spec, Watcher

WATCH = "/etcdserverpb.Watch/Watch"

UNREAD_RESPONSES_MAX = 65_536
"""The number of requests a client may send without reading the responses."""


def methods(replica: Replica) -> list[Method]:
    return [stream_method(WATCH, WatchHandler, replica)]


def report_last_progress(replica: Replica) -> None:
    """Before a stop, move quiet watches past the compactions, so that they can resume."""
    for watch, stream in tuple(replica.client_watches.items()):
        if stream.metadata().get(LAST_PROGRESS) == "true":
            watch.progress()


def status_text(error: ApiError) -> str:
    """Format an error for ``cancel_reason``, the way Go formats a gRPC status."""
    name = errors.Code(error.code).name.title().replace("_", "")
    # Go spells these two differently.
    name = {"Ok": "OK", "Cancelled": "Canceled"}.get(name, name)
    return f"rpc error: code = {name} desc = {error.message}"


class StreamSink:
    """Adds headers to the hub's responses."""

    __slots__ = ("_header", "_send", "writable")

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._header = replica.watch_header
        self._send = stream.send
        self.writable = stream.writable

    def send(self, header_revision: int, body: bytes) -> None:
        self._send(self._header(header_revision) + body)


class WatchHandler(StreamHandler):
    __slots__ = ("_access", "_checked", "_replica", "_stream", "_unread", "_watch")

    def __init__(self, replica: Replica, stream: Stream) -> None:
        self._replica = replica
        self._stream = stream
        self._unread = 0
        self._watch = WatchStream(replica.hub, StreamSink(replica, stream))
        replica.client_watches[self._watch] = stream
        self._access = StreamAccess(replica, stream)
        self._checked: UserPermissions | None = None
        """While the user has these permissions, no watcher needs another check."""
        replica.auth.observers[self] = self._on_access_changed
        replica.events.data_mismatch_changed.add(self._on_data_mismatch)

    @property
    def watch(self) -> WatchStream:
        return self._watch

    @property
    def user(self) -> str:
        return self._access.user

    def on_message(self, message: bytes) -> None:
        """Handle a request. Like etcd, ignore empty ones."""
        try:
            request = parse(rpc_pb2.WatchRequest.FromString, message)
        except ApiError as exc:
            self._fail(exc)
            return
        self._unread = 0 if self._stream.writable() else self._unread + 1
        if self._unread > UNREAD_RESPONSES_MAX:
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
        key = request.key or b"\0"  # etcd reads an empty key as the lowest.
        try:
            info = self._access.identify()
            self._replica.auth.check_range(info, key, request.range_end)
        except ApiError as exc:
            if exc == LOGIN_REQUIRED:
                self._fail(exc)
                return
            self._replica.events.call_failed.notify(WATCH, self._stream, exc)
            self._watch.reject(status_text(exc))
            return
        if not self._watch.watchers:
            self._checked = self._access.permissions()
        self._watch.create(request)

    def _on_access_changed(self) -> None:
        """Enforce invariant 1."""
        if not self._replica.auth.enabled:
            return
        is_anonymous = not self._access.user
        try:
            self._access.recheck(lambda info: None)
        except ApiError as exc:
            self._fail(exc)
            return
        permissions = self._access.permissions()
        # A review holds up everyone's events, and most changes concern other users.
        if permissions is not None and permissions is self._checked:
            return
        self._checked = permissions
        check = partial(self._cancel_if_forbidden, is_anonymous)
        self._replica.hub.review(self._watch, check)

    def _cancel_if_forbidden(self, was_anonymous: bool, watcher: Watcher) -> None:
        if self._watch.closed:
            return
        try:
            self._access.recheck(partial(self._check_watcher, watcher.spec))
        except ApiError as exc:
            if was_anonymous:
                # Its certificate's user is denied, but the client may have a password.
                self._fail(LOGIN_REQUIRED)
                return
            if isinstance(exc, DenialError):
                exc.user = self._access.user
            self._replica.events.call_failed.notify(WATCH, self._stream, exc)
            self._watch.cancel(watcher.watch_id, status_text(exc))

    def _check_watcher(self, spec: Spec, info: AuthInfo | None) -> None:
        range_end = b"\0" if spec.end is None else spec.end
        self._replica.auth.check_range(info, spec.key, range_end)

    def _on_data_mismatch(self) -> None:
        self._fail(mismatch_error(self._replica))

    def on_cancel(self) -> None:
        self._replica.auth.observers.pop(self, None)
        self._replica.events.data_mismatch_changed.discard(self._on_data_mismatch)
        self._replica.client_watches.pop(self._watch, None)
        self._watch.close()

    def on_writable(self) -> None:
        self._unread = 0
        self._watch.on_writable()

    def _fail(self, error: ApiError) -> None:
        self.on_cancel()
        self._stream.fail(error)
