"""Reads the few Prometheus metrics that the console shows from a member."""

from __future__ import annotations

import math
from collections.abc import Collection

import aiohttp
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from revstore.interfaces.channel import ChannelTls
from revstore_net.tls import client_context

WANTED = (
    "revstore_archive_",
    "revstore_build_info",
    "revstore_damaged",
    "revstore_quota_used_bytes",
    "revstore_scrub_",
    "revstore_storage_stalled",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_network_client_grpc_",
    "etcd_server_id",
    "etcd_server_quota_backend_bytes",
    "grpc_server_started_total",
)
"""Parsing is slow, and etcd's page has well over a thousand lines."""

Buckets = dict[float, float]
"""A histogram: the number of observations up to each bound."""


class Metrics:
    """The samples of one scrape."""

    def __init__(self, page: str = "") -> None:
        """Parse a metrics page. Raises: ValueError."""
        lines = [line for line in page.splitlines() if line.startswith(WANTED)]
        self._samples: dict[str, list[Sample]] = {}
        for family in text_string_to_metric_families("\n".join(lines)):
            for sample in family.samples:
                self._samples.setdefault(sample.name, []).append(sample)

    def total(self, name: str, methods: Collection[str] = ()) -> float | None:
        """Sum a metric, optionally for some gRPC methods; None if it is absent."""
        if name not in self._samples:
            return None
        return sum(
            sample.value
            for sample in self._samples[name]
            if not methods or sample.labels.get("grpc_method", "") in methods
        )

    def labels(self, name: str) -> dict[str, str]:
        """Return the labels of a metric that has one sample."""
        return self._samples[name][0].labels if name in self._samples else {}

    def buckets(self, name: str) -> Buckets:
        samples = self._samples.get(f"{name}_bucket", ())
        return {float(sample.labels["le"]): sample.value for sample in samples}


def quantile(before: Buckets, after: Buckets, fraction: float) -> float | None:
    """Estimate a quantile of the observations between two scrapes, if there are any."""
    counts = sorted((bound, n - before.get(bound, 0)) for bound, n in after.items())
    if not before or not counts or counts[-1][1] <= 0:
        return None
    rank = fraction * counts[-1][1]
    low = below = 0.0
    for bound, count in counts:
        if count >= rank and math.isfinite(bound):
            return low + (bound - low) * (rank - below) / (count - below)
        if math.isfinite(bound):
            low, below = bound, count
    return low


class Scraper:
    """Fetches ``/metrics`` with the TLS settings of the client."""

    def __init__(self, http: aiohttp.ClientSession, tls: ChannelTls | None) -> None:
        self._http, self._tls = http, tls or ChannelTls()
        self._context = client_context(self._tls)

    async def scrape(self, url: str) -> Metrics | None:
        """Return a member's metrics, or None if the URL does not serve any."""
        name = self._tls.server_name if url.startswith("https:") else ""
        try:
            await self._context.refresh()
            async with self._http.get(
                f"{url}/metrics",
                ssl=self._context,
                server_hostname=name or None,
                allow_redirects=False,
                raise_for_status=True,
            ) as response:
                return Metrics(await response.text())
        except (aiohttp.ClientError, OSError, ValueError):
            return None
