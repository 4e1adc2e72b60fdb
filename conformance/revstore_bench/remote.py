"""Runs a workload's operations against a server or cluster."""

from __future__ import annotations

import selectors
import time
from collections.abc import Iterator, Sequence
from itertools import islice
from threading import Thread
from urllib.parse import unquote

from google.protobuf.message import Message

from revstore.proto import rpc_pb2
from revstore_bench.connection import TIMEOUT_S, Connection, LoadError
from revstore_bench.operations import LEASE_S, Operation, Pair
from revstore_bench.timeline import Progress

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"
DELETE = "/etcdserverpb.KV/DeleteRange"
COMPACT = "/etcdserverpb.KV/Compact"
WATCH = "/etcdserverpb.Watch/Watch"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
PROBE_KEY = b"first"
"""Written to find out whether a member accepts writes."""
CONNECTIONS_MAX = 50
TRANSACTION_KEYS = 128
IN_FLIGHT_MAX = 256
"""Further calls at a fixed rate wait in the client, and that counts as their latency.

An overloaded server would otherwise refuse them.
"""
ALREADY_COMPACTED = "required revision has been compacted"
NOT_YET_WRITTEN = "required revision is a future revision"

Request = tuple[str, bytes]
"""The RPC path and the serialized request."""


def put_op(key: bytes, value: bytes = b"", lease: int = 0) -> rpc_pb2.RequestOp:
    put = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
    return rpc_pb2.RequestOp(request_put=put)


def make_request(operation: Operation, revision: int = 0) -> Request:
    """Return the request for an operation; ``revision`` is the initial revision."""
    path, message = _message(operation, revision)
    return path, message.SerializeToString()


def _message(operation: Operation, revision: int) -> tuple[str, Message]:
    key = operation.key
    number = operation.number
    match operation.kind:
        case "get":
            return RANGE, rpc_pb2.RangeRequest(key=key)
        case "range":
            end = operation.end
            return RANGE, rpc_pb2.RangeRequest(key=key, range_end=end, limit=number)
        case "count":
            end = operation.end
            return RANGE, rpc_pb2.RangeRequest(key=key, range_end=end, count_only=True)
        case "put" if len(operation.pairs) == 1:
            return PUT, put_op(*operation.puts[0]).request_put
        case "delete" if len(operation.targets) == 1:
            return DELETE, rpc_pb2.DeleteRangeRequest(key=key)
        case "put" | "update" | "txn" | "delete":
            return TXN, _transaction(operation)
        case "take":
            return DELETE, rpc_pb2.DeleteRangeRequest(key=key, prev_kv=True)
        case "renew":
            return KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=number)
        case "grant":
            return GRANT, rpc_pb2.LeaseGrantRequest(ID=number, TTL=LEASE_S)
        case "revoke":
            return REVOKE, rpc_pb2.LeaseRevokeRequest(ID=number)
        case _:
            # Calls may be reordered, but half of the earlier writes are usually done.
            return COMPACT, rpc_pb2.CompactionRequest(revision=revision + number // 2)


def is_out_of_turn(reason: str) -> bool:
    """Return True if a compaction failed only because concurrent calls were reordered."""
    return any(text in unquote(reason) for text in (ALREADY_COMPACTED, NOT_YET_WRITTEN))


def _transaction(operation: Operation) -> rpc_pb2.TxnRequest:
    txn = rpc_pb2.TxnRequest()
    if operation.kind in ("update", "txn"):
        key = operation.targets[0]
        txn.compare.add(key=key, target="VERSION", result="GREATER", version=0)
    for key in operation.targets:
        if operation.kind == "delete":
            txn.success.add().request_delete_range.key = key
        else:
            txn.success.add().request_range.key = key
    txn.success.extend(put_op(*put) for put in operation.puts)
    return txn


def put_all(connection: Connection, puts: Iterator[rpc_pb2.RequestOp]) -> None:
    while batch := list(islice(puts, TRANSACTION_KEYS)):
        connection.request(TXN, rpc_pb2.TxnRequest(success=batch))


def get_revision(connection: Connection) -> int:
    data = connection.request(RANGE, rpc_pb2.RangeRequest(key=b"\0", count_only=True))
    return rpc_pb2.RangeResponse.FromString(data).header.revision


class ServerReader:
    """Reads pairs from a server, one call at a time."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def read(self, key: bytes) -> bytes | None:
        found = self._range(rpc_pb2.RangeRequest(key=key)).kvs
        return found[0].value if found else None

    def rows(self, start: bytes, end: bytes, limit: int) -> list[Pair]:
        request = rpc_pb2.RangeRequest(key=start, range_end=end, limit=limit)
        return [(row.key, row.value) for row in self._range(request).kvs]

    def count(self, start: bytes, end: bytes) -> int:
        request = rpc_pb2.RangeRequest(key=start, range_end=end, count_only=True)
        return self._range(request).count

    def _range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        return rpc_pb2.RangeResponse.FromString(
            self._connection.request(RANGE, request)
        )


class Caller(Connection):
    """A connection that records when each call was scheduled."""

    def __init__(self, port: int, ca_file: str = "", token: str = "") -> None:
        super().__init__(port, ca_file, token)
        self._due: dict[int, float] = {}
        self._compactions: set[int] = set()
        self._keep_alive_stream = 0
        self._renewals_due: list[float] = []

    def start(self, request: Request, due: float = 0.0) -> None:
        """Queue a call. Keep-alives share a single stream."""
        path, message = request
        if path != KEEP_ALIVE:
            stream = self.call(path, message)
            self._due[stream] = due
            if path == COMPACT:
                self._compactions.add(stream)
            return
        self._renewals_due.append(due)
        if self._keep_alive_stream:
            self.send(self._keep_alive_stream, message)
        else:
            self._keep_alive_stream = self.open(path, message)

    def wait_finished(self) -> list[float]:
        """Wait for data; return the scheduled start times of any finished calls."""
        due_times = []
        if self._keep_alive_stream:
            for stream, message in self.messages():
                if stream == self._keep_alive_stream:
                    if not rpc_pb2.LeaseKeepAliveResponse.FromString(message).TTL:
                        raise LoadError("a lease has expired")
                    due_times.append(self._renewals_due.pop(0))
        else:
            self.receive()
        due_times += [self._due.pop(stream) for stream in self.finished]
        self.finished.clear()
        return due_times

    def _on_failure(self, stream: int, reason: str) -> None:
        if not (stream in self._compactions and is_out_of_turn(reason)):
            super()._on_failure(stream, reason)


class Clients:
    """Concurrent clients multiplexed on one thread."""

    def __init__(
        self,
        port: int,
        clients: int,
        ca_file: str = "",
        connections_max: int = CONNECTIONS_MAX,
        token: str = "",
    ) -> None:
        self._clients = clients
        # epoll rounds timeouts up to milliseconds, which would count as latency.
        self._poll = selectors.SelectSelector()
        count = min(clients, connections_max)
        self.callers = [Caller(port, ca_file, token) for _ in range(count)]
        for caller in self.callers:
            self._poll.register(caller.fileno(), selectors.EVENT_READ, caller)

    def close(self) -> None:
        self._poll.close()
        for caller in self.callers:
            caller.close()

    def run(self, requests: Sequence[Request]) -> Progress:
        """Send the requests in a closed loop, with one in flight per client."""
        progress = Progress()
        queue = iter(requests)
        for number, request in enumerate(islice(queue, self._clients)):
            self.callers[number % len(self.callers)].start(request)
        self._flush()
        remaining = len(requests)
        while remaining:
            for caller in self._ready(TIMEOUT_S):
                finished = len(caller.wait_finished())
                remaining -= finished
                for request in islice(queue, finished):
                    caller.start(request)
                caller.flush()
            progress.append((time.perf_counter(), len(requests) - remaining))
        return progress

    def pace(self, requests: Sequence[Request], rate: float) -> list[float]:
        """Send the requests at a fixed rate; return their latencies in microseconds."""
        first = time.perf_counter()
        sent = 0
        calls: list[tuple[float, float]] = []
        in_flight_max = max(self._clients, IN_FLIGHT_MAX)
        while len(calls) < len(requests):
            now = time.perf_counter()
            allowed = min(len(requests), len(calls) + in_flight_max)
            while sent < allowed and (due := first + sent / rate) <= now:
                self.callers[sent % len(self.callers)].start(requests[sent], due)
                sent += 1
            self._flush()
            wait = first + sent / rate - time.perf_counter()
            for caller in self._ready(wait if sent < allowed else TIMEOUT_S):
                finished = caller.wait_finished()
                now = time.perf_counter()
                calls += [(due, now) for due in finished]
        return [(end - due) * 1e6 for due, end in sorted(calls)]

    def _flush(self) -> None:
        for caller in self.callers:
            caller.flush()

    def _ready(self, timeout_s: float) -> list[Caller]:
        ready = self._poll.select(max(0.0, timeout_s))
        if not ready and timeout_s == TIMEOUT_S:
            raise LoadError("the request timed out")
        return [key.data for key, _ in ready]


def watch_all(port: int, count: int, ca_file: str = "", token: str = "") -> None:
    """Open ``count`` watches on all keys and drain them on a daemon thread."""
    connection = Connection(port, ca_file, token)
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
    """Grant leases 1 through ``count``."""
    for first in range(1, count + 1, 100):
        numbers = range(first, min(first + 100, count + 1))
        for number in numbers:
            grant = rpc_pb2.LeaseGrantRequest(ID=number, TTL=LEASE_S)
            connection.call(GRANT, grant.SerializeToString())
        connection.flush()
        while len(connection.finished) < len(numbers):
            connection.receive()
        connection.finished.clear()
