"""The counts and latencies of gRPC calls, named as in Go's middleware, which etcd uses."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from time import perf_counter

import msgspec

from revstore.common.histogram import Histogram
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Call, Method, OnRoom, UnaryFunction
from revstore_member.api.service import Services
from revstore_member.replica.components import Component
from revstore_member.replica.replica import Replica
from revstore_member.server.metric_families import Family, Labels, counter, histogram

BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
CODE_NAMES = {int(code): code.name.title().replace("_", "") for code in Code}
CODE_NAMES |= {Code.OK: "OK", Code.CANCELLED: "Canceled"}


class CallLatencies(Component):
    """Times each unary call, for ``--metrics extensive``."""

    def __init__(self) -> None:
        self._latencies: list[tuple[Labels, Histogram]] = []

    def wrap(self, method: Method) -> Method:
        if method.unary is None:
            return method
        latency = Histogram(BUCKETS_S)
        self._latencies.append((_method_labels(method), latency))
        timed = partial(_call_timed, method.unary, latency)
        # A batch would bypass the timer.
        return msgspec.structs.replace(method, unary=timed, batch=None)

    def family(self) -> Family:
        used = [(labels, data) for labels, data in self._latencies if any(data.counts)]
        return histogram("grpc_server_handling_seconds", "Unary RPC latency.", used)


def collect(replica: Replica, table: Services) -> Iterator[Family]:
    started, handled, received, sent = [], [], [], []
    for method in table.values():
        labels, counts = _method_labels(method), method.counts
        started.append((labels, counts.started))
        if method.unary is not None:
            received.append((labels, counts.started))
            sent.append((labels, counts.succeeded))
        for code, count in ((0, counts.succeeded), *counts.failed.items()):
            name = CODE_NAMES.get(code, f"Code({code})")
            handled.append(({**labels, "grpc_code": name}, count))
    yield counter("grpc_server_started_total", "RPCs started.", started)
    yield counter("grpc_server_handled_total", "RPCs completed.", handled)
    yield counter("grpc_server_msg_received_total", "Unary requests.", received)
    yield counter("grpc_server_msg_sent_total", "Unary responses.", sent)
    for component in replica.components:
        if isinstance(component, CallLatencies):
            yield component.family()


def _method_labels(method: Method) -> Labels:
    service, _, name = method.path[1:].partition("/")
    kind = method.kind.replace("-", "_")
    return {"grpc_service": service, "grpc_method": name, "grpc_type": kind}


def _call_timed(
    function: UnaryFunction, latency: Histogram, call: Call, message: bytes
) -> None:
    start = perf_counter()
    function(_TimedCall(call, lambda: latency.observe(perf_counter() - start)), message)


class _TimedCall(Call):
    __slots__ = ("_call", "_on_done")

    def __init__(self, call: Call, on_done: Callable[[], None]) -> None:
        self._call = call
        self._on_done = on_done

    def metadata(self) -> Mapping[str, str]:
        return self._call.metadata()

    def peer(self) -> str:
        return self._call.peer()

    def reply(self, message: bytes) -> None:
        self._on_done()
        self._call.reply(message)

    def fail(self, error: ApiError) -> None:
        self._on_done()
        self._call.fail(error)

    def cancelled(self) -> bool:
        return self._call.cancelled()

    def claim_room(self, size: int, on_room: OnRoom) -> bool:
        return self._call.claim_room(size, on_room)
