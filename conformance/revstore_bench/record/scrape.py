"""Reads the metrics of revstore or etcd."""

from __future__ import annotations

import ssl
from collections import defaultdict
from http.client import HTTPException
from urllib.request import urlopen

from prometheus_client.parser import text_string_to_metric_families

from revstore.errors import UsageError
from revstore.interfaces.channel import ChannelTls

TIMEOUT_S = 10
BACKEND = "backend="
"""Precedes the name of revstore's backend, which has an entry of its own."""
PUTS = "etcd_mvcc_put_total"
HINT = (
    "use a member's client URL, with --cacert, --cert and --key if it needs them, or "
    "an http:// URL from its --listen-metrics-urls"
)

Metrics = defaultdict[str, float]


def read_metrics(url: str, tls: ChannelTls | None = None) -> Metrics:
    """Scrape a member's metrics. RPC counters are keyed by method name."""
    metrics = Metrics(float)
    try:
        context = None if tls is None else _tls_context(tls)
        with urlopen(f"{url}/metrics", timeout=TIMEOUT_S, context=context) as response:
            families = list(text_string_to_metric_families(response.read().decode()))
    except (OSError, ValueError, HTTPException) as exc:
        raise UsageError(f"cannot read metrics from {url}: {exc}; {HINT}") from exc
    for name, labels, value, *_ in (s for family in families for s in family.samples):
        is_call = name == "grpc_server_started_total"
        metrics[labels["grpc_method"] if is_call else name] += value
        if name == "revstore_build_info":
            metrics[BACKEND + labels.get("backend", "")] = value
    if PUTS not in metrics:
        raise UsageError(f"{url} does not serve revstore or etcd metrics; {HINT}")
    return metrics


def _tls_context(tls: ChannelTls) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.trusted_ca_file or None)
    if tls.cert_file:
        context.load_cert_chain(tls.cert_file, tls.key_file or None)
    return context
