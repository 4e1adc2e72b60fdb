"""Runs the operations of a workload on a server or a cluster."""

from __future__ import annotations

import selectors
import ssl
import time
from collections.abc import Sequence
from itertools import islice
from threading import Thread

from google.protobuf.message import Message as ProtoMessage

from revstore.proto import rpc_pb2
from revstore_bench.connection import TIMEOUT_S, Connection, LoadError
from revstore_bench.operations import Operation

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
TXN, DELETE = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/DeleteRange"
COMPACT = "/etcdserverpb.KV/Compact"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT, KEEP_ALIVE = (
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseKeepAlive",
)
LEASE_S = 3600
CONNECTIONS_MAX = 50

Request = tuple[str, bytes]
"""Path and message."""


def put_op(key: bytes, value: bytes = b"", lease: int = 0) -> rpc_pb2.RequestOp:
    """Return a put operation for a transaction."""
    put = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
    return rpc_pb2.RequestOp(request_put=put)


def make_request(operation: Operation, rows: int, revision: int) -> Request:
    """Return the request for an operation; ``revision`` is the initial revision."""
    path, message = _message_of(operation, rows, revision)
    return path, message.SerializeToString()


def _message_of(
    operation: Operation, rows: int, revision: int
) -> tuple[str, ProtoMessage]:
    kind, key, pairs = operation.kind, operation.key, operation.pairs
    if kind == "get":
        return RANGE, rpc_pb2.RangeRequest(key=key)
    if kind == "put" and len(pairs) == 1:
        return PUT, put_op(*pairs[0]).request_put
    if kind == "put":
        return TXN, rpc_pb2.TxnRequest(success=[put_op(*pair) for pair in pairs])
    if kind == "update":
        key, value = pairs[0]
        exists = rpc_pb2.Compare(
            key=key,
            target=rpc_pb2.Compare.VERSION,
            result=rpc_pb2.Compare.GREATER,
            version=0,
        )
        get = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
        return TXN, rpc_pb2.TxnRequest(
            compare=[exists], success=[get, put_op(key, value)]
        )
    if kind == "range":
        return RANGE, rpc_pb2.RangeRequest(key=key, range_end=b"\0", limit=rows)
    if kind == "take":
        return DELETE, rpc_pb2.DeleteRangeRequest(key=key, prev_kv=True)
    if kind == "renew":
        return KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=operation.number)
    # Calls can overtake each other, but half of the previous writes have certainly
    # finished.
    safe_revision = revision + operation.number // 2
    return COMPACT, rpc_pb2.CompactionRequest(revision=safe_revision)


def revision_of(connection: Connection) -> int:
    """Return the store's revision. Raises: LoadError, OSError."""
    request = rpc_pb2.RangeRequest(key=b"\0", count_only=True).SerializeToString()
    response = rpc_pb2.RangeResponse.FromString(connection.request(RANGE, request))
    return response.header.revision


class Caller(Connection):
    """A connection that records when each call was scheduled."""

    def __init__(self, port: int, context: ssl.SSLContext | None = None) -> None:
        super().__init__(port, context)
        self._due: dict[int, float] = {}
        self._keep_alive_stream = 0
        """The stream for keep-alives, if it is open."""
        self._renewals_due: list[float] = []

    def start(self, request: Request, due: float) -> None:
        """Start a call. Needs ``flush``."""
        path, message = request
        if path != KEEP_ALIVE:
            self._due[self.call(path, message)] = due
            return
        self._renewals_due.append(due)
        if self._keep_alive_stream:
            self.send(self._keep_alive_stream, message)
        else:
            self._keep_alive_stream = self.open(path, message)

    def wait_finished(self) -> list[float]:
        """Return the scheduled times of finished calls, waiting for some.

        Raises: LoadError, OSError.
        """
        due_times = []
        if self._keep_alive_stream:
            for stream, message in self.messages():
                if stream == self._keep_alive_stream:
                    if not rpc_pb2.LeaseKeepAliveResponse.FromString(message).TTL:
                        raise LoadError("a lease has expired")
                    due_times.append(self._renewals_due.pop(0))
        else:
            self.receive()
        due_times += [self._due.pop(stream) for stream in self.ended]
        self.ended.clear()
        return due_times


class Clients:
    """Several concurrent callers, on one thread."""

    def __init__(
        self, port: int, clients: int, context: ssl.SSLContext | None = None
    ) -> None:
        """Raises: OSError."""
        self._clients = clients
        # epoll rounds timeouts up to milliseconds, which would count as latency.
        self._poll = selectors.SelectSelector()
        count = min(clients, CONNECTIONS_MAX)
        self.callers = [Caller(port, context) for _ in range(count)]
        for caller in self.callers:
            self._poll.register(caller.fileno(), selectors.EVENT_READ, caller)

    def close(self) -> None:
        self._poll.close()
        for caller in self.callers:
            caller.close()

    def run(self, requests: Sequence[Request]) -> None:
        """Make the calls, with one in progress per client.

        Raises: LoadError, OSError.
        """
        queue = iter(requests)
        for number, request in enumerate(islice(queue, self._clients)):
            self.callers[number % len(self.callers)].start(request, 0.0)
        self._flush()
        remaining = len(requests)
        while remaining:
            for caller in self._ready(TIMEOUT_S):
                ended = len(caller.wait_finished())
                remaining -= ended
                for request in islice(queue, ended):
                    caller.start(request, 0.0)
                caller.flush()

    def pace(self, requests: Sequence[Request], rate: float) -> list[float]:
        """Make the calls at a fixed rate; return their latencies in microseconds.

        Latencies count from the scheduled time. Raises: LoadError, OSError.
        """
        first = time.perf_counter()
        sent = 0
        latencies: list[float] = []
        while len(latencies) < len(requests):
            now = time.perf_counter()
            while sent < len(requests) and (due := first + sent / rate) <= now:
                self.callers[sent % len(self.callers)].start(requests[sent], due)
                sent += 1
            self._flush()
            wait = first + sent / rate - time.perf_counter()
            for caller in self._ready(wait if sent < len(requests) else TIMEOUT_S):
                ended, now = caller.wait_finished(), time.perf_counter()
                latencies += [(now - due) * 1e6 for due in ended]
        return latencies

    def _flush(self) -> None:
        for caller in self.callers:
            caller.flush()

    def _ready(self, timeout_s: float) -> list[Caller]:
        """Return the callers that have received data."""
        ready = self._poll.select(max(0.0, timeout_s))
        if not ready and timeout_s == TIMEOUT_S:
            raise LoadError("the request timed out")
        return [key.data for key, _ in ready]


def tls_context(authority: str) -> ssl.SSLContext | None:
    """Return a TLS context that trusts a CA certificate file; None without one."""
    if not authority:
        return None
    context = ssl.create_default_context(cafile=authority)
    context.set_alpn_protocols(["h2"])
    return context


def watch_all(port: int, count: int) -> None:
    """Watch all keys ``count`` times, on a separate thread, until the process ends."""
    connection = Connection(port)
    create = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0")
    message = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
    for _ in range(count):
        connection.open(WATCH, message)
    connection.flush()

    def read() -> None:
        while True:
            connection.receive()

    Thread(target=read, daemon=True).start()


def grant_leases(connection: Connection, count: int) -> None:
    """Grant leases 1 to ``count``. Raises: LoadError, OSError."""
    for first in range(1, count + 1, 100):
        numbers = range(first, min(first + 100, count + 1))
        for number in numbers:
            grant = rpc_pb2.LeaseGrantRequest(ID=number, TTL=LEASE_S)
            connection.call(GRANT, grant.SerializeToString())
        connection.flush()
        while len(connection.ended) < len(numbers):
            connection.receive()
        connection.ended.clear()
