"""A real Prometheus evaluates the shipped rules while real members get into trouble."""

from __future__ import annotations

import os
import re
from contextlib import contextmanager
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

import revstore
from revstore.errors import ApiError
from tests.plugins.features.metrics.prometheus import Prometheus, needs_prometheus
from tests.support.cluster import Cluster
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY
from tests.support.server import start_server
from tests.support.stores.archives import wait_archived

pytest.importorskip("prometheus_client")
pytestmark = [pytest.mark.slow, pytest.mark.long, needs_prometheus]

RULES = (REPOSITORY / "docs" / "prometheus-alerts.yaml").read_text()
QUOTA_BYTES = 16 << 20
OF_THE_MACHINE = {"DiskAlmostFull", "DiskSlow", "DiskOverloaded"}
"""These may be true of the machine that runs the tests."""


@contextmanager
def watching(path, urls):
    """Run a Prometheus in which waits of up to an hour take two seconds."""
    rules = yaml.safe_load(re.sub(r"for: (\d+[sm]|1h)\b", "for: 2s", RULES))
    targets = [url.partition("://")[2] for url in urls]
    with Prometheus(path / "prometheus", targets, rules, "team/store") as prometheus:
        prometheus.spawn()
        scraped = "count_over_time(etcd_server_has_leader[1h]) > 5"
        wait_for(lambda: prometheus.has(scraped, len(targets)), "several scrapes")
        assert {rule["health"] for rule in prometheus.alerts()} == {"ok"}
        assert firing(prometheus) == set()
        yield prometheus


def firing(prometheus):
    names = [name for name, state in prometheus.states().items() if state == "firing"]
    return {name.removeprefix("Revstore") for name in names} - OF_THE_MACHINE


def expect(prometheus, *alerts):
    wait_for(lambda: firing(prometheus) == set(alerts), f"exactly {alerts}")


def test_lost_quorum(tmp_path):
    """The alerts follow members as they die, down to the last, and clear afterwards."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        a, b, c = members = cluster.members.values()
        with watching(tmp_path, [member.url for member in members]) as prometheus:
            a.kill()
            expect(prometheus, "MemberDown")
            b.kill()
            expect(prometheus, "MemberDown", "NoLeader", "QuorumLost")
            c.kill()
            expect(prometheus, "MemberDown", "QuorumLost")
            cluster.start()
            expect(prometheus)


def used_share(server):
    with build_opener(ProxyHandler({})).open(f"{server.url}/metrics") as page:
        used = re.search(rb"(?m)^revstore_quota_used_bytes (.*)", page.read())
    return float(used[1]) / QUOTA_BYTES


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_no_space(tmp_path, backend):
    """The size warns first, and the alarm's alert lasts until the alarm is cleared."""
    server = start_server(backend, tmp_path / "data", quota_backend_bytes=QUOTA_BYTES)
    with (
        server,
        revstore.connect(server.url, timeout_s=60) as client,
        watching(tmp_path, [server.url]) as prometheus,
    ):

        def write_history():
            client.put("k", os.urandom(50_000))

        def is_warned():
            # A flush can shrink the size, so it is topped up for as long as it takes.
            while used_share(server) < 0.82:
                write_history()
            return "QuotaFillingUp" in firing(prometheus)

        wait_for(is_warned, "the warning")
        assert "NoSpace" not in firing(prometheus)
        with pytest.raises(ApiError, match="space exceeded"):
            wait_for(write_history, "a full store", poll_s=0)
        wait_for(lambda: "NoSpace" in firing(prometheus), "the alarm's alert")
        client.compact(physical=True)
        client.maintenance.defragment(server.url)
        expect(prometheus, "NoSpace")
        client.maintenance.disarm()
        expect(prometheus)


def test_failing_archive(tmp_path):
    """An archive whose directory has turned into a file raises its alert."""
    archive = tmp_path / "archive"
    archive.mkdir()
    flags = {"archive": f"file://{archive}", "archive_interval": "50ms"}
    with (
        start_server("lmdb", tmp_path / "data", **flags) as server,
        revstore.connect(server.url, timeout_s=60) as client,
        watching(tmp_path, [server.url]) as prometheus,
    ):
        wait_archived(f"file://{archive}", client.put("k", "kept").revision)
        archive.rename(tmp_path / "moved")
        archive.touch()
        client.put("k", "not archived")
        wait_for(lambda: "ArchiveFailing" in firing(prometheus), "the alert")
