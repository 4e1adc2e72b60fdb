"""Followers notice a leader that does not archive, and only that."""

import json
import shutil

import pytest

from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from tests.plugins.archive.simulation import World
from tests.support.process import run_command
from tests.support.repository import REPOSITORY

pytestmark = pytest.mark.slow

WORKERS = ("segments", "bases", "maintenance", "follower_check")


def run(world, seconds, *, writes=True):
    for _ in range(seconds // 5):
        if writes:
            request = InternalRaftRequest(ID=len(world.entries), put={"key": b"k"})
            world.commit(request.SerializeToString())
        world.sleep(5)
        for member in world.running():
            member.step(WORKERS)


@pytest.mark.parametrize("cure", ["the flag", "another leader"])
def test_leader_without_an_archive(cure, tmpfs_path, monkeypatch, caplog):
    """The lag passes the alert's threshold, and ends when the changes are archived."""
    world = World(1, tmpfs_path, monkeypatch)
    former, follower, leader = world.members
    run(world, 300)
    leader.stop()
    world.elect(leader)
    run(world, 150)
    assert "the leader does not archive" in caplog.text
    assert min(each.metric("lag_seconds") for each in (former, follower)) > 60
    if cure == "the flag":
        leader.spawn()
    else:
        world.elect(former)
    run(world, 30, writes=False)
    assert follower.metric("lag_seconds") == 0


@pytest.mark.parametrize("interval", ["1s", "2m"])
def test_healthy_cluster_is_quiet(interval, tmpfs_path, monkeypatch):
    """Elections and long intervals raise no alarm, and a follower reads only rarely."""
    world = World(1, tmpfs_path, monkeypatch, archive_interval=interval)
    run(world, 1800)
    world.elect(world.members[1])
    run(world, 1800, writes=False)
    assert [member.metric("failures_total") for member in world.members] == [0] * 3
    assert 0 < world.requests["c", "LIST"] <= 9 * 4  # The start, and eight looks.
    assert world.requests["c", "PUT"] == 0


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")
def test_the_shipped_alert_fires_and_clears(tmpfs_path, monkeypatch):
    """Prometheus evaluates the lag that a follower reports, a sample each minute."""
    world = World(1, tmpfs_path, monkeypatch)
    former, follower, leader = world.members
    leader.stop()
    lags = []
    for elected, minutes in ((former, 1), (leader, 8), (former, 1)):
        world.elect(elected)
        for _ in range(minutes):
            run(world, 60)
            lags.append(f"{follower.metric('lag_seconds'):.0f}")
    firing = 'count(ALERTS{alertname="RevstoreArchiveLagging",alertstate="firing"})'
    checks = [
        {"expr": firing, "eval_time": at, "exp_samples": samples}
        for at, samples in {
            "0m": [],
            "8m": [{"labels": "{}", "value": 1}],
            "9m": [],
        }.items()
    ]
    series = {"series": "revstore_archive_lag_seconds", "values": " ".join(lags)}
    test = {"interval": "1m", "input_series": [series], "promql_expr_test": checks}
    rules = REPOSITORY / "docs" / "prometheus-alerts.yaml"
    path = tmpfs_path / "test.yaml"
    path.write_text(json.dumps({"rule_files": [f"{rules}"], "tests": [test]}))
    run_command("promtool", "test", "rules", path)
