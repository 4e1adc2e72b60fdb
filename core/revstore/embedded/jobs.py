"""Jobs that run on the store's thread, and their result decoders."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, cast

import msgspec

from revstore.api.messages import reply_callback
from revstore.api.write_cost import PUT_COST
from revstore.backup.save import save_steps
from revstore.common.paths import AnyPath, absolute_path
from revstore.embedded.promises import Promise
from revstore.embedded.services import LocalCall, unary_handlers
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import UnaryFunction
from revstore.library import methods
from revstore.library.calls import Call
from revstore.library.methods import Method
from revstore.library.values import PutResult
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag
from revstore.state.apply.put_fast_path import PlainPuts, check_puts
from revstore.state.apply.validate import check_txn_request
from revstore.state.mvcc.write import Put
from revstore.types import ApplyResult

T = TypeVar("T")

JobFunction = Callable[[Replica, Promise], None]
"""Runs on the store's thread and resolves the promise, immediately or later."""


class Job(msgspec.Struct, Generic[T], frozen=True):
    """A job for the store's thread."""

    begin: JobFunction
    decode: Callable[[Any], T]
    """Converts the outcome to the result, on the caller's thread."""


def identity(outcome: Any) -> Any:
    return outcome


def inline(work: Callable[[Replica], T]) -> Job[T]:
    """Return a job that calls ``work`` directly on the store's thread."""
    return Job(lambda replica, promise: promise.resolve(work(replica)), identity)


WRITES = {
    methods.PUT.path: Tag.PUT,
    methods.DELETE.path: Tag.DELETE_RANGE,
    methods.TXN.path: Tag.TXN,
}
"""Methods that are proposed directly, bypassing server-side parsing."""


class JobFactory:
    """Converts API calls to jobs."""

    def __init__(self) -> None:
        self._handlers: dict[str, UnaryFunction] = {}

    def job(self, call: Call[T]) -> Job[T]:
        """Return the job for an etcd API call."""
        method, request, decode = call.method, call.request, call.decode
        payload = request.SerializeToString()
        if method is methods.PUT and not cast(rpc_pb2.PutRequest, request).prev_kv:
            return Job(self._propose(method, payload, request, plain=True), _put_result)
        if method.path in WRITES:
            begin = self._propose(method, payload, request)
        else:
            begin = self._serve(method, payload)
        return Job(begin, lambda message: decode(method.response.FromString(message)))

    def put_all(self, items: list[Put]) -> Job[int]:
        """Put several keys in one transaction."""
        request = PlainPuts(items)
        begin = self._propose(methods.TXN, request.payload, request, plain=True)
        return Job(begin, _revision)

    def _serve(self, method: Method[Any], payload: bytes) -> JobFunction:
        """Route the request through the regular server handler."""

        def begin(replica: Replica, promise: Promise) -> None:
            if not self._handlers:
                self._handlers.update(unary_handlers(replica))
            self._handlers[method.path](LocalCall(promise), payload)

        return begin

    def _propose(
        self,
        method: Method[Any],
        payload: bytes,
        request: Any,
        *,
        plain: bool = False,
    ) -> JobFunction:
        """Propose the request directly. If ``plain``, resolve with the raw result."""

        def begin(replica: Replica, promise: Promise) -> None:
            if replica.auth.enabled or not replica.has_space(PUT_COST + len(payload)):
                self._serve(method, payload)(replica, promise)
                return
            if type(request) is PlainPuts:
                check_puts(request.items, replica.max_txn_ops)
            elif method is methods.TXN:
                check_txn_request(request, replica.max_txn_ops)
            done = (
                promise.resolve
                if plain
                else reply_callback(replica, LocalCall(promise))
            )
            replica.propose(WRITES[method.path], payload, request, done)

        return begin


def _revision(outcome: ApplyResult | bytes) -> int:
    if isinstance(outcome, ApplyResult):
        return outcome.revision
    # The header has the same field number in every response type.
    return int(rpc_pb2.PutResponse.FromString(outcome).header.revision)


def _put_result(outcome: ApplyResult | bytes) -> Any:
    return PutResult(_revision(outcome))


def renew(lease_id: int) -> Job[int]:
    """Renew a lease; the result is 0 if it does not exist."""
    return Job(
        lambda replica, promise: replica.leases.renew(lease_id, promise.resolve),
        lambda body: int(rpc_pb2.LeaseKeepAliveResponse.FromString(body).TTL),
    )


def backup(path: AnyPath) -> Job[int]:
    """Save a backup incrementally on the flush thread."""
    target = absolute_path(path)

    def begin(replica: Replica, promise: Promise) -> None:
        def on_open(snapshot: Snapshot | ApiError) -> None:
            if isinstance(snapshot, ApiError):
                promise.resolve(snapshot)
                return
            steps = save_steps(snapshot, target)

            def on_step(result: int | Exception) -> None:
                if result == 0 and not replica.stopped:
                    replica.run_in_thread(steps.__next__, on_step)
                    return
                steps.close()
                snapshot.close()
                promise.resolve(result)

            replica.run_in_thread(steps.__next__, on_step)

        replica.open_snapshot(on_open)

    return Job(begin, identity)


def sync() -> Job[None]:
    """Flush all applied entries to the backend."""

    def begin(replica: Replica, promise: Promise) -> None:
        replica.flusher.when_flushed(promise.resolve)

    return Job(begin, identity)
