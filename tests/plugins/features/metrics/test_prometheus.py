"""A real Prometheus scrapes a cluster and evaluates the etcd mixin's alert rules."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.plugins.features.metrics.prometheus import Prometheus, needs_prometheus
from tests.support.cluster import Cluster
from tests.support.etcd import module_source
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY

DASHBOARD = REPOSITORY / "docs" / "grafana-dashboard.json"

pytest.importorskip("prometheus_client")
jsonnet = pytest.importorskip("_jsonnet")
pytestmark = [pytest.mark.slow, needs_prometheus]

ALERTS = "alerts/alerts.libsonnet"
EXTENSIVE = {"grpc_server_handling_seconds_bucket"}
"""etcd exports these metrics only with ``--metrics=extensive``."""
OWN_RULES = (REPOSITORY / "docs" / "prometheus-alerts.yaml").read_text()
NOT_EXPORTED = (
    *("grpc_code", "grpc_type"),
    *("revstore_archive_", "revstore_tls_", "etcd_debugging_server_alarms"),
)
"""Labels, and the metrics of features and troubles that this cluster does not have."""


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


@pytest.mark.long
def test_etcd_alert_rules(tmp_path: Path) -> None:
    """All rule and dashboard metrics exist, and alerts fire on quorum loss."""
    rules = mixin_rules()
    text = json.dumps(rules)
    names = set(re.findall(r"\b(?:etcd|grpc)_\w+(?={)", text)) - EXTENSIVE
    assert len(names) >= 10
    own_names = re.findall(r"\b(?:etcd|grpc|process|revstore)_[a-z_]+", OWN_RULES)
    names |= {name for name in own_names if not name.startswith(NOT_EXPORTED)}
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
