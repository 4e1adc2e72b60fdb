"""RPC metrics, named to match Go's gRPC middleware, which etcd uses."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.metrics_core import Metric

from revstore.errors import Code
from revstore.interfaces.transport import Method, ServiceTable, Traffic
from revstore.server.metrics.families import Labels, counter

GO_NAMES = {Code.OK: "OK", Code.CANCELLED: "Canceled"}


def call_metrics(table: ServiceTable, traffic: Traffic) -> Iterator[Metric]:
    """Yield the number of calls by method and status, and the total bytes."""
    methods = [(method_labels(method), method.counts) for method in table.values()]
    yield counter(
        "grpc_server_started_total",
        "Number of calls that were started.",
        [(labels, counts.started) for labels, counts in methods],
    )
    yield counter(
        "grpc_server_handled_total",
        "Number of calls that have ended, by status.",
        [
            ({**labels, "grpc_code": code_name(code)}, count)
            for labels, counts in methods
            for code, count in ((0, counts.succeeded), *counts.failed.items())
        ],
    )
    if not traffic.received:
        return  # The transport does not count bytes.
    yield counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from gRPC clients.",
        [({}, traffic.received)],
    )
    yield counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to gRPC clients.",
        [({}, traffic.sent)],
    )


def code_name(code: int) -> str:
    """Return the Go name for a status code."""
    try:
        known = Code(code)
    except ValueError:
        return f"Code({code})"
    return GO_NAMES.get(known) or known.name.title().replace("_", "")


def method_labels(method: Method) -> Labels:
    """Return the service, method and type as labels."""
    service, _, name = method.path[1:].partition("/")
    return {
        "grpc_service": service,
        "grpc_method": name,
        "grpc_type": method.kind.replace("-", "_"),
    }
