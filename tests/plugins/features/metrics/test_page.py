"""Compares ``/metrics`` from live revstore and etcd servers."""

from __future__ import annotations

import fnmatch
import json
import re
from typing import Any

import httpx
import pytest

from revstore.client import connect_sync
from revstore.errors import ApiError
from tests.support.etcd import needs_tools, start_etcd, tool
from tests.support.repository import REPOSITORY
from tests.support.server import ANY_PORT, start_server

pytest.importorskip("prometheus_client")
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families

pytestmark = [pytest.mark.etcd, pytest.mark.slow, needs_tools]

HTTP_OPTIONS: dict[str, Any] = {"timeout": 20, "trust_env": False}
Families = dict[str, Metric]


def scrape(url: str) -> Families:
    """Return a member's metric families by name."""
    text = httpx.get(f"{url}/metrics", **HTTP_OPTIONS).raise_for_status().text
    return {family.name: family for family in text_string_to_metric_families(text)}


def value(families: Families, name: str) -> float:
    """Return the value of the only sample with this name."""
    (result,) = [
        sample.value
        for family in families.values()
        for sample in family.samples
        if sample.name == name
    ]
    return float(result)


@pytest.fixture(scope="module", params=["grpc", "grpcio"])
def pages(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> tuple[Families, Families]:
    """Metrics from revstore and etcd, scraped after making the same calls to both."""
    path = tmp_path_factory.mktemp("metrics")
    flags = {"transport": request.param, "listen_metrics_urls": ANY_PORT}
    with (
        start_server("lmdb", path / "ours", metrics="extensive", **flags) as ours,
        start_etcd(path / "etcd", binary=tool("etcd"), metrics="extensive") as theirs,
    ):
        for url in (ours.url, theirs.url):
            with connect_sync(url) as store:
                for number in range(5):
                    store.put(b"key%d" % number, b"value")
                store.delete(b"key1")
                store.delete(prefix=b"key")
                with pytest.raises(ApiError):
                    store.get(b"key1", revision=100)
            if request.param == "grpc":
                with httpx.Client(base_url=f"{url}/v3/kv", **HTTP_OPTIONS) as gateway:
                    gateway.post("put", json={"key": "a2V5"}).raise_for_status()
                    gateway.post("range", json={"key": "a2V5"}).raise_for_status()
        (line,) = [line for line in ours.log_text.splitlines() if "plain HTTP" in line]
        return scrape(json.loads(line)["addresses"][0]), scrape(theirs.url)


def test_names_types_and_labels_match_etcd(pages: tuple[Families, Families]) -> None:
    """Every metric shared with etcd has the same type and labels."""
    ours, theirs = pages
    assert "etcd_server_has_leader" in ours
    for name, family in ours.items():
        if name.startswith("revstore_"):
            continue
        assert name in theirs, name
        assert family.type == theirs[name].type, name
        labels = {frozenset(sample.labels) for sample in family.samples}
        expected = {frozenset(sample.labels) for sample in theirs[name].samples}
        assert not expected or labels <= expected, name


def test_calls_are_counted_by_method_and_status(
    pages: tuple[Families, Families],
) -> None:
    """The same calls increment the same counters, including failed calls."""
    ours, theirs = (
        {
            tuple(sorted(sample.labels.items())): sample.value
            for name in ("grpc_server_started", "grpc_server_handled")
            for sample in page[name].samples
            if sample.value and sample.labels["grpc_service"] == "etcdserverpb.KV"
        }
        for page in pages
    )
    assert ours == theirs
    assert any(("grpc_code", "OutOfRange") in labels for labels in ours)


def test_call_durations(pages: tuple[Families, Families]) -> None:
    """``--metrics=extensive`` records the latency of unary calls."""
    ours, theirs = (
        {
            sample.labels["grpc_method"]: sample.value
            for sample in page["grpc_server_handling_seconds"].samples
            if sample.name.endswith("_count")
            and sample.labels["grpc_service"] == "etcdserverpb.KV"
            and sample.value
        }
        for page in pages
    )
    assert ours == theirs
    assert ours["Put"] >= 5


def test_values_match_etcd(pages: tuple[Families, Families]) -> None:
    """The same calls produce the same metric values."""
    ours, theirs = pages
    for name in (
        "etcd_mvcc_put_total",
        "etcd_mvcc_delete_total",
        "etcd_mvcc_txn_total",
        "etcd_debugging_mvcc_keys_total",
        "etcd_server_heartbeat_send_failures_total",
        "etcd_debugging_mvcc_current_revision",
        "etcd_debugging_mvcc_compact_revision",
        "etcd_server_has_leader",
        "etcd_server_is_leader",
        "etcd_server_is_learner",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_pending",
        "etcd_server_proposals_failed_total",
        "etcd_server_quota_backend_bytes",
        "etcd_debugging_auth_revision",
    ):
        assert value(ours, name) == value(theirs, name), name


@pytest.mark.parametrize("call", ["fsync", "write"])
def test_log_latencies(pages, call):
    """They have etcd's buckets, and count each batch."""
    ours, theirs = pages
    name = f"etcd_disk_wal_{call}_duration_seconds"
    bounds = [
        [sample.labels["le"] for sample in side[name].samples if "le" in sample.labels]
        for side in (ours, theirs)
    ]
    assert bounds[0] == bounds[1]
    assert value(ours, f"{name}_count") >= 7
    assert value(ours, f"{name}_sum") > 0


def test_absent_metrics_are_those_documented(pages):
    """Each of etcd's metrics is either exported or listed, and no entry is stale."""
    ours, theirs = (
        {name + "_total" * (family.type == "counter") for name, family in page.items()}
        for page in pages
    )
    # Only one transport counts bytes, as the page says elsewhere.
    ours.update(fnmatch.filter(theirs, "etcd_network_client_grpc_*"))
    text = (REPOSITORY / "docs/reference/metrics.md").read_text()
    listed = set()
    for pattern in re.findall("`(.+?)`", text.partition("### Not exported")[2]):
        matches = fnmatch.filter(theirs, pattern)
        assert matches, pattern
        listed.update(matches)
    assert theirs - ours == listed


@pytest.mark.parametrize("kind", ["request", "apply", "range"])
def test_latencies_count_what_etcd_counts(pages, kind):
    """The series, their buckets and their counts are equal for clients' requests."""
    ours, theirs = (
        {
            tuple(sorted(sample.labels.items())): "le" in sample.labels or sample.value
            for sample in page[f"etcd_server_{kind}_duration_seconds"].samples
            if not sample.name.endswith("_sum")
            and (
                kind == "range"
                or {"Put", "DeleteRange", "Range"} & {*sample.labels.values()}
            )
        }
        for page in pages
    )
    assert ours
    assert ours == theirs
