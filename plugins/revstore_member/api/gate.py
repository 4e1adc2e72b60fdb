"""Checks that every call must pass before it reaches a service.

``_rejection`` applies them in the same order as etcd. In addition, a call whose token
is newer than this member's state waits for a read barrier, so that a new token works
on every member right away. A call that needs a leader waits for one (``leader_wait``).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial

import msgspec
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import (
    AnswerFunction,
    BatchFunction,
    Call,
    CallBatch,
    Method,
    OnRoom,
    ShortStreamFunction,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore.proto import rpc_pb2
from revstore_member.api.interception import Target
from revstore_member.api.leader_wait import NEEDS_LEADER, LeaderWait, needs_leader
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.tokens import token_index
from revstore_member.state.requests import OnFinished

STATUS = "/etcdserverpb.Maintenance/Status"
RANGE = "/etcdserverpb.KV/Range"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
ALLOWED_ON_MISMATCH = (
    STATUS,
    SNAPSHOT,
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Cluster/MemberList",
    "/grpc.health.v1.Health/",
)
"""Prefixes of the paths for examining a member and backing it up."""

_SURROGATE = re.compile(r"[\ud800-\udfff]")

DEFERRED_BYTES_MAX = 64 * 1024
"""Input buffer limit for a deferred stream, not counting its first message."""
MESSAGE_OVERHEAD_BYTES = 64
"""Added to the size of each buffered message, so that empty ones count too."""


class LeaderStream(Stream, StreamHandler):
    """A proxy that fails a ``hasleader`` stream when the leader is lost.

    Invariant: the proxy is in the registry if and only if the stream is open.
    """

    def __init__(self, stream: Stream, registry: set[LeaderStream]) -> None:
        self._stream = stream
        self._registry = registry
        self.handler = StreamHandler()
        registry.add(self)

    def metadata(self) -> Mapping[str, str]:
        return self._stream.metadata()

    def peer(self) -> str:
        return self._stream.peer()

    def reply(self, message: bytes) -> None:
        self.release()
        self._stream.reply(message)

    def fail(self, error: ApiError) -> None:
        self.release()
        self._stream.fail(error)

    def cancelled(self) -> bool:
        return self._stream.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._stream.claim_room(size, on_room)

    def send(self, message: bytes) -> None:
        self._stream.send(message)

    def writable(self) -> bool:
        return self._stream.writable()

    def finish(self) -> None:
        self.release()
        self._stream.finish()

    def release(self) -> StreamHandler:
        """Leave the registry. Return the handler, whose reference cycle this breaks."""
        self._registry.discard(self)
        handler, self.handler = self.handler, StreamHandler()
        return handler

    def leader_lost(self) -> None:
        if self in self._registry:
            handler = self.release()
            self._stream.fail(errors.NO_LEADER)
            handler.on_cancel()

    def on_message(self, message: bytes) -> None:
        if self in self._registry:
            self.handler.on_message(message)

    def on_half_close(self) -> None:
        if self in self._registry:
            self.handler.on_half_close()

    def on_cancel(self) -> None:
        if self in self._registry:
            self.release().on_cancel()

    def on_writable(self) -> None:
        if self in self._registry:
            self.handler.on_writable()


class DeferredHandler(StreamHandler):
    """Buffers a stream's input until there is a leader, or its login is applied."""

    def __init__(self, stream: Stream, open_stream: StreamFunction) -> None:
        self._stream = stream
        self._open = open_stream
        self._handler: StreamHandler | None = None
        self._messages: list[bytes] = []
        self._bytes = 0
        self._half_closed = False
        self._closed = False

    def resume(self, error: ApiError | None) -> None:
        """Open the stream and replay its input, unless the wait has failed."""
        if self._closed:
            return
        messages, self._messages = self._messages, []
        if error is not None:
            self._closed = True
            self._stream.fail(error)
            return
        self._handler = self._open(self._stream)
        for message in messages:
            self._handler.on_message(message)
        if self._half_closed:
            self._handler.on_half_close()

    def on_message(self, message: bytes) -> None:
        if self._handler is not None:
            self._handler.on_message(message)
        elif not self._closed:
            if self._messages:
                self._bytes += len(message) + MESSAGE_OVERHEAD_BYTES
            self._messages.append(message)
            if self._bytes > DEFERRED_BYTES_MAX:
                self._closed = True
                self._messages = []
                self._stream.fail(errors.TOO_MANY_REQUESTS)

    def on_half_close(self) -> None:
        self._half_closed = True
        if self._handler is not None:
            self._handler.on_half_close()

    def on_cancel(self) -> None:
        self._closed = True
        if self._handler is not None:
            self._handler.on_cancel()

    def on_writable(self) -> None:
        if self._handler is not None:
            self._handler.on_writable()


class RequestFirstHandler(DeferredHandler):
    """Lets a stream's first request decide when the stream is opened."""

    def __init__(
        self,
        stream: Stream,
        open_stream: StreamFunction,
        on_request: Callable[[bytes, OnFinished], None],
    ) -> None:
        super().__init__(stream, open_stream)
        self._on_request: Callable[[bytes, OnFinished], None] | None = on_request

    def on_message(self, message: bytes) -> None:
        super().on_message(message)
        self._decide(message)

    def on_half_close(self) -> None:
        super().on_half_close()
        self._decide(b"")

    def _decide(self, message: bytes) -> None:
        on_request = self._on_request
        self._on_request = None
        if on_request is not None:
            on_request(message, self.resume)


def guard(
    target: Target,
    replica: Replica,
    registry: set[LeaderStream],
    wait: LeaderWait,
    *,
    serves_learners: bool = False,
) -> Method:
    """Wrap a method in the common checks. Every call passes here, batched or not."""
    method = target.method
    path, unary, stream, batch = method.path, None, None, None
    serves_learners = serves_learners or path in (STATUS, SNAPSHOT)
    if method.unary is not None:
        unary = _guard_unary(path, target, replica, wait, serves_learners)
    if method.stream is not None:
        stream = _guard_stream(path, target, replica, registry, wait, serves_learners)
        if isinstance(method.stream, ShortStreamFunction):
            stream = ShortStreamFunction(stream, _guard_answers(target, replica))
    if method.batch is not None:
        batch = _guard_batch(target, replica)
    return msgspec.structs.replace(method, unary=unary, stream=stream, batch=batch)


def _make_routine_check(replica: Replica) -> Callable[[Mapping[str, str]], bool]:
    """Every call runs the check, so it reads the state without ``Replica``'s properties."""
    view = replica.view
    lifecycle = replica.lifecycle
    members = replica.member_summary
    cluster = replica.cluster

    def is_routine(metadata: Mapping[str, str]) -> bool:
        """Return True if a call can be neither rejected nor deferred."""
        return (
            view.leader != 0
            and not lifecycle.stopped
            and not members.is_learner
            and not replica.data_mismatch
            and _supports_v3(cluster.version)
            and metadata.get("client-api-version", "").isascii()
            and not (replica.multi_member and _token_is_ahead(replica, metadata))
        )

    return is_routine


def _guard_batch(target: Target, replica: Replica) -> BatchFunction:
    is_routine = _make_routine_check(replica)

    def guarded(calls: CallBatch, messages: Sequence[bytes]) -> bool:
        return is_routine(calls.metadata()) and target.batch(calls, messages)

    return guarded


def _guard_answers(target: Target, replica: Replica) -> AnswerFunction:
    is_routine = _make_routine_check(replica)

    def guarded(
        metadata: Mapping[str, str], messages: Sequence[bytes]
    ) -> Sequence[bytes]:
        served = target.stream
        if not isinstance(served, ShortStreamFunction):
            return ()  # An interceptor needs to see each stream.
        if "hasleader" in metadata or not is_routine(metadata):
            return ()
        return served.answer(metadata, messages)

    return guarded


def _guard_unary(
    path: str, target: Target, replica: Replica, wait: LeaderWait, serves_learners: bool
) -> UnaryFunction:
    is_routine = _make_routine_check(replica)

    def guarded(call: Call, message: bytes) -> None:
        metadata = call.metadata()
        if is_routine(metadata):
            target.unary(call, message)
            return
        allow_learner = serves_learners or (path == RANGE and _is_serializable(message))
        rejection = _rejection(replica, metadata, allow_learner)
        rejection = rejection or _mismatch_rejection(
            replica, path, is_read=path == RANGE
        )
        if rejection is not None:
            call.fail(rejection)
        elif wait.applies(metadata) and _needs_leader(replica, call, path, message):
            wait.hold(call, message, partial(resume, guarded, call, message))
        elif not _token_is_ahead(replica, metadata):
            target.unary(call, message)
        else:
            replica.read(partial(resume, serve, call, message))

    def serve(call: Call, message: bytes) -> None:
        target.unary(call, message)

    def resume(
        proceed: UnaryFunction, call: Call, message: bytes, error: ApiError | None
    ) -> None:
        if call.cancelled():
            return
        if error is not None:
            call.fail(error)
        else:
            proceed(call, message)

    return guarded


def _guard_stream(
    path: str,
    target: Target,
    replica: Replica,
    registry: set[LeaderStream],
    wait: LeaderWait,
    serves_learners: bool,
) -> StreamFunction:
    is_routine = _make_routine_check(replica)

    def guarded(stream: Stream, may_wait: bool = True) -> StreamHandler:
        metadata = stream.metadata()
        if "hasleader" not in metadata and is_routine(metadata):
            return target.stream(stream)
        rejection = _rejection(replica, metadata, serves_learners)
        rejection = rejection or _mismatch_rejection(replica, path, is_read=True)
        if rejection is not None:
            stream.fail(rejection)
            return StreamHandler()
        is_ahead = _token_is_ahead(replica, metadata)
        may_need_leader = is_ahead or path.startswith(NEEDS_LEADER)
        if may_wait and may_need_leader and wait.applies(metadata):
            proceed = partial(guarded, may_wait=False)
            return RequestFirstHandler(stream, proceed, partial(on_request, stream))
        if is_ahead:
            handler = DeferredHandler(stream, open_now)
            replica.read(handler.resume)
            return handler
        return open_now(stream)

    def on_request(stream: Stream, message: bytes, resume: OnFinished) -> None:
        if _needs_leader(replica, stream, path, message):
            wait.hold(stream, message, resume)
        else:
            resume(None)

    def open_now(stream: Stream) -> StreamHandler:
        if stream.metadata().get("hasleader") != "true":
            return target.stream(stream)
        proxy = LeaderStream(stream, registry)
        try:
            handler = target.stream(proxy)
        except BaseException:
            proxy.release()
            raise
        if proxy in registry:
            proxy.handler = handler
        return proxy

    return guarded


def _needs_leader(replica: Replica, call: Call, path: str, message: bytes) -> bool:
    return _token_is_ahead(replica, call.metadata()) or needs_leader(path, message)


def _token_is_ahead(replica: Replica, metadata: Mapping[str, str]) -> bool:
    """Return True if this member has not yet applied the client's login entry."""
    index = token_index(metadata) if replica.multi_member and metadata else 0
    return index > replica.store.applied_index


@cache
def _supports_v3(cluster_version: str) -> bool:
    """Return False if the cluster is known to predate the v3 API."""
    return not re.match(r"[0-2]\.\d", cluster_version)


def _is_serializable(message: bytes) -> bool:
    try:
        return bool(rpc_pb2.RangeRequest.FromString(message).serializable)
    except DecodeError:
        return False


def mismatch_error(replica: Replica) -> ApiError:
    """Return the error for the reads and streams of a member whose data differs."""
    text = (
        f"revstore: {replica.data_mismatch}; use another member, and see this one's log"
    )
    return ApiError(errors.Code.UNAVAILABLE, text)


def _mismatch_rejection(
    replica: Replica, path: str, *, is_read: bool
) -> ApiError | None:
    if not replica.data_mismatch or path.startswith(ALLOWED_ON_MISMATCH):
        return None
    # etcd's clients keep using a member that accepts connections. Only a learner's error
    # makes them repeat a write on another one.
    return mismatch_error(replica) if is_read else errors.NOT_SUPPORTED_FOR_LEARNER


def _rejection(
    replica: Replica, metadata: Mapping[str, str], allow_learner: bool
) -> ApiError | None:
    if not _supports_v3(replica.cluster.version):
        return errors.NOT_CAPABLE
    if replica.is_learner and not allow_learner:
        return errors.NOT_SUPPORTED_FOR_LEARNER
    # Transports decode invalid UTF-8 as surrogate escapes.
    if _SURROGATE.search(metadata.get("client-api-version", "")):
        return errors.INVALID_CLIENT_API_VERSION
    requires_leader = metadata.get("hasleader") == "true"
    if requires_leader and not replica.leader and not replica.is_changing_leader():
        return errors.NO_LEADER
    if replica.stopped:
        return errors.STOPPED
    return None
