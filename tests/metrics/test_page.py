"""Compares ``/metrics`` from a real member and a real etcd."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

import pytest

from revstore.client import connect_sync
from revstore.errors import ApiError
from tests.support.etcd import NO_TOOLS, start_etcd, tool
from tests.support.server import ANY_PORT, start_server

pytest.importorskip("prometheus_client")
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

OWN = "revstore_"
Families = dict[str, Metric]


def scrape(url: str) -> Families:
    """Return a member's metric families by name."""
    connection = HTTPConnection(url.partition("://")[2], timeout=20)
    connection.request("GET", "/metrics")
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    assert response.status == 200, text
    return {family.name: family for family in text_string_to_metric_families(text)}


def value(families: Families, name: str) -> float:
    """The value of the only sample with this name."""
    (result,) = [
        sample.value
        for family in families.values()
        for sample in family.samples
        if sample.name == name
    ]
    return float(result)


def call_gateway(url: str, name: str) -> None:
    """Make a call of the KV service through the JSON gateway."""
    connection = HTTPConnection(url.partition("://")[2], timeout=20)
    connection.request("POST", f"/v3/kv/{name}", json.dumps({"key": "a2V5"}))
    response = connection.getresponse()
    assert response.status == 200, response.read()
    connection.close()


@pytest.fixture(params=["grpc", "grpcio"])
def urls(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[str]]:
    """Provide the metrics URLs of revstore and etcd after making the same calls."""
    binary = tool("etcd")
    if binary is None:
        pytest.skip(NO_TOOLS)
    with ExitStack() as stack:
        ours = stack.enter_context(
            start_server(
                "lmdb",
                tmp_path / "rs",
                transport=request.param,
                listen_metrics_urls=ANY_PORT,
                metrics="extensive",
            )
        )
        (line,) = [line for line in ours.log_text.splitlines() if "plain HTTP" in line]
        theirs = stack.enter_context(
            start_etcd(tmp_path / "etcd", binary=binary, metrics="extensive")
        )
        for url in (ours.url, theirs.url):
            with connect_sync(url) as store:
                for number in range(5):
                    store.put(b"key%d" % number, b"value")
                store.delete(b"key1")
                store.delete(prefix=b"key")
                with pytest.raises(ApiError):
                    store.get(b"key1", revision=100)
        if request.param == "grpc":
            for url in (ours.url, theirs.url):
                for path in ("put", "range"):
                    call_gateway(url, path)
        yield [json.loads(line)["addresses"][0], theirs.url]


def test_names_types_and_labels_match_etcd(urls: list[str]) -> None:
    """A metric with an etcd name has the same type and labels as in etcd."""
    ours, theirs = map(scrape, urls)
    for name, family in ours.items():
        if name.startswith(OWN):
            continue
        assert name in theirs, name
        assert family.type == theirs[name].type, name
        labels = {frozenset(sample.labels) for sample in family.samples}
        expected = {frozenset(sample.labels) for sample in theirs[name].samples}
        assert not expected or labels <= expected, name


def test_calls_are_counted_by_method_and_status(urls: list[str]) -> None:
    """The same calls increment the same counters, including failed calls."""
    ours, theirs = (
        {
            tuple(sorted(sample.labels.items())): sample.value
            for name in ("grpc_server_started", "grpc_server_handled")
            for sample in scrape(url)[name].samples
            if sample.value and sample.labels["grpc_service"] == "etcdserverpb.KV"
        }
        for url in urls
    )
    assert ours == theirs
    assert any(("grpc_code", "OutOfRange") in labels for labels in ours)


def test_call_durations(urls: list[str]) -> None:
    """With ``--metrics=extensive`` the durations of unary calls are measured."""
    ours, theirs = (
        {
            sample.labels["grpc_method"]: sample.value
            for sample in scrape(url)["grpc_server_handling_seconds"].samples
            if sample.name.endswith("_count")
            and sample.labels["grpc_service"] == "etcdserverpb.KV"
            and sample.value
        }
        for url in urls
    )
    assert ours == theirs
    assert ours["Put"] >= 5


def test_values_match_etcd(urls: list[str]) -> None:
    """The same calls produce the same metric values."""
    ours, theirs = map(scrape, urls)
    for name in (
        "etcd_mvcc_put_total",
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
    syncs = "etcd_disk_wal_fsync_duration_seconds"
    bounds = [
        [sample.labels["le"] for sample in side[syncs].samples if "le" in sample.labels]
        for side in (ours, theirs)
    ]
    assert bounds[0] == bounds[1]
    assert value(ours, f"{syncs}_count") >= 7
