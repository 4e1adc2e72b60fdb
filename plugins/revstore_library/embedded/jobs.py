"""Jobs that run on the store's thread, and their result decoders."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Generic, TypeVar

import msgspec

from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import UnaryFunction
from revstore.proto import rpc_pb2
from revstore.proto.varint import varint
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.services import LocalCall, unary_handlers
from revstore_library.store.calls import Call
from revstore_member.api.kv import Txns
from revstore_member.replica.replica import Replica
from revstore_member.state.plans import PutPlan, TxnPlan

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


class JobFactory:
    """Converts API calls to jobs, which use the same handlers as a server."""

    def __init__(self) -> None:
        self._handlers: dict[str, UnaryFunction] = {}
        self._txns: Txns | None = None

    def job(self, call: Call[T]) -> Job[T]:
        """Return the job for an etcd API call."""
        method, decode = call.method, call.decode
        payload = call.request.SerializeToString()

        def begin(replica: Replica, promise: Promise) -> None:
            if method.path not in self._handlers:
                self._handlers.update(unary_handlers(replica, method.path))
            self._handlers[method.path](LocalCall(promise), payload)

        return Job(begin, lambda message: decode(method.response.FromString(message)))

    def put_all(self, items: list[tuple[bytes, bytes, int]]) -> Job[int]:
        """Put keys without leases in one transaction; the result is its revision."""
        puts = [PutPlan(key, value) for key, value, _ in items]
        plan, payload = TxnPlan((), puts, (), len(puts), not puts), encode_puts(puts)

        def begin(replica: Replica, promise: Promise) -> None:
            self._txns = self._txns or Txns(replica)
            self._txns.serve(LocalCall(promise), payload, plan)

        return Job(begin, _revision)


def encode_puts(puts: list[PutPlan]) -> bytes:
    """Serialize a TxnRequest of keys and values, without building its messages."""
    parts: list[bytes] = []
    for put in puts:
        head, middle = _frame(len(put.key), len(put.value))
        parts += (head, put.key, middle, put.value)
    return b"".join(parts)


@lru_cache(maxsize=1024)
def _frame(key_size: int, value_size: int) -> tuple[bytes, bytes]:
    """Return the bytes that precede a put's key and those that precede its value."""
    # ``key`` is field 1; ``value``, ``request_put`` and ``success`` are all field 2.
    head, middle = b"\x0a" + varint(key_size), b"\x12" + varint(value_size)
    for _ in range(2):
        head = b"\x12" + varint(len(head) + key_size + len(middle) + value_size) + head
    return head, middle


def _revision(response: bytes) -> int:
    # Only the header is parsed. It has the same field number in every response type.
    return rpc_pb2.CompactionResponse.FromString(response).header.revision


def renew(lease_id: int) -> Job[int]:
    """Renew a lease; the result is 0 if it does not exist."""
    return Job(
        lambda replica, promise: replica.leases.renew(lease_id, promise.resolve),
        lambda body: int(rpc_pb2.LeaseKeepAliveResponse.FromString(body).TTL),
    )


def backup(path: AnyPath) -> Job[int]:
    """Save a backup incrementally on the flush thread."""
    from revstore_member.backup.save import save_steps  # Most programs never need it.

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
