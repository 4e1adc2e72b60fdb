"""The ``/metrics`` page. Importing this module requires prometheus-client."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate, chain
from typing import Any, cast

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.metrics_core import Metric

from revstore.common.histogram import Histogram
from revstore.errors import StorageError
from revstore.interfaces.transport import Traffic
from revstore_member.api.http import HttpCall
from revstore_member.server import features
from revstore_member.server.hookspecs import Serving
from revstore_member.server.metric_families import Family, counter, gauge

TEXT_FORMAT = {"content-type": "text/plain; version=0.0.4; charset=utf-8"}
PROCESS_ALIASES = {"process_open_fds": "os_fd_used", "process_max_fds": "os_fd_limit"}
"""Process metrics that etcd also exports under a second name."""


class MetricsPage:
    """An HTTP handler that doubles as its own Prometheus registry."""

    def __init__(self, member: Serving, traffic: Traffic) -> None:
        self._member, self._traffic = member, traffic
        # Avoid the global registry, which may belong to the host application.
        self._process = ProcessCollector(registry=cast("Any", None))

    def __call__(self, call: HttpCall) -> None:
        replica = self._member.node.replica
        try:
            if call.require_get():
                call.respond(200, TEXT_FORMAT, generate_latest(cast("Any", self)))
        except StorageError as exc:
            replica.fail(exc)
            call.text(503, f"{replica.stop_error().message}\n")

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family that has samples."""
        families = features.installed().metrics(self._member.node, self._member.table)
        for family in chain(families, self._of_server()):
            if family.samples:
                yield _convert(family)
        for metric in self._process.collect():
            yield metric
            if alias := PROCESS_ALIASES.get(metric.name):
                value = metric.samples[0].value
                yield _convert(gauge(alias, metric.documentation, value))

    def _of_server(self) -> Iterator[Family]:
        """Yield the counts that outlast a member, which a repair replaces."""
        repairs, traffic = self._member.repairs, self._traffic
        yield counter("revstore_repairs_total", "Repairs by this process.", repairs)
        if traffic.received:  # Not every transport counts bytes.
            yield counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
                traffic.received,
            )
            yield counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent to gRPC clients.",
                traffic.sent,
            )


def _convert(family: Family) -> Metric:
    """The library's classes cannot express all of etcd's names, such as ``_total`` gauges."""
    kind, name, description, samples = family
    # The library appends the suffix to counter names itself.
    base_name = name.removesuffix("_total") if kind == "counter" else name
    metric = Metric(base_name, description, kind)
    for labels, value in samples:
        if not isinstance(value, Histogram):
            metric.add_sample(name, labels, value)
            continue
        counts = list(accumulate(value.counts))
        bounds = [*(f"{bound:g}" for bound in value.bounds), "+Inf"]
        for bound, count in zip(bounds, counts, strict=True):
            metric.add_sample(f"{name}_bucket", {**labels, "le": bound}, count)
        metric.add_sample(f"{name}_sum", labels, value.total)
        metric.add_sample(f"{name}_count", labels, counts[-1])
    return metric
