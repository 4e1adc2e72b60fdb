"""``revstore ctl`` against a real cluster."""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli import Cli
from tests.support.cluster import Cluster, MemberProcess
from tests.support.process import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.etcd]


def statuses(ctl: Cli) -> list[dict[str, Any]]:
    """Return the status of all members that respond."""
    _, out, _ = ctl.run("endpoint status --cluster -w json")
    return [status for status in json.loads(out or "[]") if "error" not in status]


def leader_id(ctl: Cli) -> str:
    """Wait for a leader and return its ID."""

    def find_leader() -> str | None:
        leaders = [
            status["member_id"] for status in statuses(ctl) if status["is_leader"]
        ]
        return leaders[0] if len(leaders) == 1 else None

    return wait_for(find_leader, "one leader")


def test_cluster_administration(tmp_path: Path, cli: Cli) -> None:
    """Move the leader, add and promote a learner, and remove a failed member."""
    with Cluster(tmp_path, ("memory", "lmdb", "memory")) as cluster:
        cluster.start()
        members = list(cluster.members.values())
        ctl = cli.ctl(members[0].client_url)
        ctl.out("put k v")
        assert len(statuses(ctl)) == 3

        old_leader = leader_id(ctl)
        new_leader = next(m.member_id for m in members if m.member_id != old_leader)
        assert new_leader in ctl.out(f"move-leader {new_leader}")
        wait_for(lambda: leader_id(ctl) == new_leader, "the leadership transfer")

        by_id = {member.member_id: member for member in members}
        learner = _join(cluster, ctl)
        wait_for(lambda: _try_promote(ctl, learner), "the promotion")
        roles = {row["name"]: row["is_learner"] for row in ctl.json("member list")}
        assert roles == {"a": False, "b": False, "c": False, "d": False}

        victim = by_id[old_leader]
        survivor = cli.ctl(by_id[new_leader].client_url)
        victim.kill()
        code, out, _ = survivor.run("endpoint health --cluster")
        assert code == 1
        assert out.count("unhealthy") == 1
        assert "removed; 3 remain" in _when_healthy(
            survivor, f"member remove {old_leader}"
        )
        wait_for(lambda: survivor.run("endpoint health --cluster")[0] == 0, "recovery")
        hashes = {row["hash"] for row in survivor.json("endpoint hashkv --cluster")}
        assert len(hashes) == 1
        assert survivor.out("get k") == "k\nv\n"


def _join(cluster: Cluster, ctl: Cli) -> MemberProcess:
    member = MemberProcess("d", cluster.path, "memory", cluster.hosts())
    url = f"--peer-urls={member.peer_url}"
    response = json.loads(
        _when_healthy(ctl, f"member add d --learner {url} --output=json")
    )
    assert response["member"]["is_learner"]
    cluster.members["d"] = member
    assert set(response["initial_cluster"].split(",")) == {
        f"{peer.name}={peer.peer_url}" for peer in cluster.members.values()
    }
    member.command = cluster.command(member, "--initial-cluster-state=existing")
    member.start()
    return member


def _when_healthy(ctl: Cli, command: str) -> str:
    """Run a change as soon as the members have been connected for long enough."""

    def attempt() -> str:
        code, out, err = ctl.run(command)
        assert code == 0 or "unhealthy cluster" in err, err
        threading.Event().wait(0.5 if code else 0)
        return out

    return wait_for(attempt, command)


def _try_promote(ctl: Cli, member: MemberProcess) -> bool:
    code, _, err = ctl.run(f"member promote {member.member_id}")
    assert code == 0 or "in sync with leader" in err, err
    return code == 0


def test_member_that_waits_for_its_cluster(tmp_path, cli):
    """The hint points at the member's log, rather than at TLS."""
    with Cluster(tmp_path) as cluster:
        alone = cluster.members["a"]
        alone.spawn()
        ctl = cli.ctl(alone.client_url)
        wait_for(
            lambda: "see its /readyz" in ctl.error("get key --dial-timeout 1s"),
            "the hint",
        )
