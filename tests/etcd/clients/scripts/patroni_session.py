"""A session with Patroni's DCS client for etcd's JSON API."""

from __future__ import annotations

import importlib
import json
import sys
from collections.abc import Callable
from typing import Any

get_dcs: Any = importlib.import_module("patroni.dcs").get_dcs


def member(host: str, port: str, name: str) -> Any:
    """Connect as one PostgreSQL member."""
    return get_dcs(
        {
            "scope": "batman",
            "name": name,
            "namespace": "/service/",
            "ttl": 30,
            "loop_wait": 10,
            "retry_timeout": 10,
            "etcd3": {"host": f"{host}:{port}"},
        }
    )


def wait_for_cluster(dcs: Any, expected: Callable[[Any], bool]) -> Any:
    """Wait until a member's view of the cluster is as expected, and return it."""
    while not expected(cluster := dcs.get_cluster()):
        dcs.event.wait(0.01)
    return cluster


def session(host: str, port: str) -> dict[str, object]:
    """Elect a leader, fail over, clean up, and return the results."""
    results: dict[str, object] = {}
    one, two = member(host, port, "pg1"), member(host, port, "pg2")
    results["initialize"] = bool(one.initialize(create_new=True, sysid=""))
    results["initialize twice"] = bool(two.initialize(create_new=True, sysid=""))
    for dcs in (one, two):
        data = {"conn_url": f"postgres://{dcs._name}/", "state": "running"}
        results[f"touch {dcs._name}"] = dcs.touch_member(data)
    results["race won"] = bool(one.attempt_to_acquire_leader())
    results["race lost"] = bool(two.attempt_to_acquire_leader())
    results["config"] = one.set_config_value(json.dumps({"ttl": 30}))
    cluster = wait_for_cluster(two, lambda cluster: cluster.config is not None)
    results["leader"] = cluster.leader.name
    results["members"] = sorted(m.name for m in cluster.members)
    results["configured"] = cluster.config.data
    results["update"] = one.update_leader(one.get_cluster(), 7)
    cluster = wait_for_cluster(two, lambda cluster: cluster.status.last_lsn == 7)
    results["failover"] = one.manual_failover("pg1", "pg2")
    wait_for_cluster(two, lambda cluster: cluster.failover is not None)
    results["step down"] = one.delete_leader(cluster.leader)
    wait_for_cluster(two, lambda cluster: cluster.is_unlocked())
    results["taken over"] = bool(two.attempt_to_acquire_leader())
    wait_for_cluster(
        one, lambda cluster: not cluster.is_unlocked() and cluster.leader.name == "pg2"
    )
    results["delete"] = bool(two.delete_cluster())
    wait_for_cluster(one, lambda cluster: cluster.is_unlocked() and not cluster.members)
    return results


if __name__ == "__main__":
    sys.stdout.write(json.dumps(session(*sys.argv[1:])) + "\n")
