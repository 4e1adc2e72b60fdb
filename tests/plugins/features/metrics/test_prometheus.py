"""A real Prometheus scrapes a cluster and evaluates the etcd mixin's alert rules."""

from __future__ import annotations

import json
import re
import shutil
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.cluster import Cluster, free_host
from tests.support.etcd import module_source
from tests.support.process import LoggingProcess, wait_for
from tests.support.repository import REPOSITORY

PROMETHEUS = shutil.which("prometheus")
DASHBOARD = REPOSITORY / "docs" / "grafana-dashboard.json"

pytest.importorskip("prometheus_client")
jsonnet = pytest.importorskip("_jsonnet")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(PROMETHEUS is None, reason="needs Debian's prometheus package"),
]

ALERTS = "alerts/alerts.libsonnet"
EXTENSIVE = {"grpc_server_handling_seconds_bucket"}
"""etcd exports these metrics only with ``--metrics=extensive``."""


def mixin_rules() -> dict[str, Any]:
    """Return the alert rules from the etcd release that ``make tools`` built."""
    mixin = module_source("go.etcd.io/etcd/v3") / "contrib" / "mixin"
    parts = [f"(import '{mixin / name}')" for name in ("config.libsonnet", ALERTS)]
    text = jsonnet.evaluate_snippet("rules", f"({' + '.join(parts)}).prometheusAlerts")
    rules: dict[str, Any] = json.loads(text)
    return rules


def dashboard_queries() -> list[str]:
    """Return the dashboard's queries with variables substituted."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    return [
        target["expr"].replace("$job", "etcd").replace("$__rate_interval", "1m")
        for panel in panels
        for target in panel["targets"]
    ]


class Prometheus(LoggingProcess):
    """A server that scrapes its targets and evaluates its rules once a second."""

    def __init__(self, path: Path, targets: list[str], rules: dict[str, Any]) -> None:
        self.host = free_host()
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.json"],
            "scrape_configs": [
                {"job_name": "etcd", "static_configs": [{"targets": targets}]}
            ],
        }
        path.mkdir()
        (path / "config.json").write_text(json.dumps(config))
        (path / "rules.json").write_text(json.dumps(rules))
        command = [
            str(PROMETHEUS),
            f"--config.file={path / 'config.json'}",
            f"--storage.tsdb.path={path / 'data'}",
            f"--web.listen-address={self.host}:9090",
        ]
        super().__init__(command, path / "log", None)

    def get(self, path: str) -> Any:
        """Query the Prometheus API; return None if it is not up yet."""
        connection = HTTPConnection(self.host, 9090, timeout=20)
        try:
            connection.request("GET", f"/api/v1/{path}")
            response = json.loads(connection.getresponse().read())
        except (OSError, ValueError):
            return None
        finally:
            connection.close()
        return response.get("data")

    def count(self, name: str) -> int:
        """Return a metric's current number of series."""
        data = self.get(f"query?query={quote(name)}")
        return len(data["result"]) if data else 0

    def has(self, name: str, count: int) -> bool:
        """Return True if a metric has at least the given number of series."""
        return self.count(name) >= count

    def alerts(self) -> list[dict[str, Any]]:
        """Return all rules with their states."""
        groups = (self.get("rules?type=alert") or {}).get("groups", [])
        return [rule for group in groups for rule in group["rules"]]

    def states(self) -> dict[str, str]:
        """Return alert states by rule name."""
        return {rule["name"]: rule["state"] for rule in self.alerts()}


def test_etcd_alert_rules(tmp_path: Path) -> None:
    """All rule and dashboard metrics exist, and alerts fire on quorum loss."""
    rules = mixin_rules()
    text = json.dumps(rules)
    names = set(re.findall(r"\b(?:etcd|grpc)_\w+(?={)", text)) - EXTENSIVE
    assert len(names) >= 10
    cluster = Cluster(tmp_path)
    members = list(cluster.members.values())
    targets = [member.client_url.partition("://")[2] for member in members]
    with cluster, Prometheus(tmp_path / "prometheus", targets, rules) as prometheus:
        cluster.start()
        prometheus.spawn()
        wait_for(lambda: prometheus.count("up == 1") == 3, "three healthy targets")
        cluster.ctl("put", "key", "value", on=members)
        cluster.ctl("lease", "revoke", "1", on=members, fails=True)
        for name in sorted(names):
            wait_for(partial(prometheus.has, name, 3), name)
        wait_for(
            lambda: {rule["health"] for rule in prometheus.alerts()} == {"ok"},
            "rule evaluation",
        )
        alerts = {"etcdNoLeader", "etcdInsufficientMembers"}
        states = prometheus.states()
        assert {states[name] for name in alerts} == {"inactive"}
        for query in dashboard_queries():
            wait_for(partial(prometheus.has, query, 1), query)
        for member in members[1:]:
            member.kill()
        wait_for(
            lambda: all(
                prometheus.states().get(name) in ("pending", "firing")
                for name in alerts
            ),
            "quorum alerts",
        )
