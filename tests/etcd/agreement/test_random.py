"""Random requests leave members with different software in the same state.

Set ``REVSTORE_UNDER_TEST`` to run another installation's ``revstore`` beside etcd.
"""

import os

import pytest

from tests.etcd.agreement.traffic import Traffic
from tests.support.cluster import Cluster
from tests.support.differential.harness import get_seed
from tests.support.process import REVSTORE
from tests.support.releases import LEGACY_RELEASE, RELEASE, release
from tests.support.requests.random_logged import WEIGHTS
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = [*NEEDS_ETCD, pytest.mark.timeout(3600)]

ROUND_REQUESTS = 300
LONG_ROUNDS = 168
"""With two kinds of token, a long test sends over 100,000 requests."""
PURE_PYTHON = ["env", "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python"]
FAULTS = ("data differs", "unhandled exception", "rolled back", "skipped a log entry")
SWITCHED = '"rules":"etcd"'


def flags(tokens, directory):
    secret = directory / "secret"
    secret.write_text("made-up-" * 8)
    signed = f"jwt,sign-method=HS256,priv-key={secret}"
    return (
        f"--auth-token={signed if tokens == 'signed' else 'simple'}",
        "--bcrypt-cost=4",
        "--auto-compaction-retention=2s",
        # With an odd number of ticks, the minimum TTL depends on how it is rounded.
        "--heartbeat-interval=100",
        "--election-timeout=2700",
    )


def check_run(traffic, long_run):
    """Enough requests took effect, and no member has reported a fault."""
    print(f"{traffic.sent} requests; succeeded: {dict(traffic.succeeded)}")  # noqa: T201
    assert traffic.succeeded.total() > traffic.sent / 8
    assert not long_run or traffic.succeeded.keys() == WEIGHTS.keys()
    for member in traffic.members:
        for line in member.run_log_text.splitlines():
            assert not any(fault in line for fault in FAULTS), line


@pytest.mark.sample("simple")
@pytest.mark.parametrize("tokens", ["simple", "signed"])
def test_members_agree_with_etcd(tmp_path, tokens, long_run):
    """The states stay equal, whichever side leads or receives a request.

    The revstore members join with a snapshot if tokens are simple, or else replay
    etcd's whole log. One of them has protobuf's pure-Python parser.
    """
    program = os.environ.get("REVSTORE_UNDER_TEST", REVSTORE)
    with MixedCluster(tmp_path, (ETCD,), *flags(tokens, tmp_path)) as cluster:
        etcd = cluster.members["a"]
        cluster.start()
        with Traffic([etcd], get_seed(1 + (tokens == "signed"))) as traffic:
            traffic.enable_auth()
            # etcd sends a snapshot once its log has 100 entries.
            traffic.send(ROUND_REQUESTS if tokens == "simple" else 30)
            traffic.join(cluster, "b", "lmdb", [program])
            traffic.join(cluster, "c", "rocksdb", [*PURE_PYTHON, program])
            had_snapshot = "applied snapshot" in cluster.members["b"].log_text
            assert had_snapshot == (tokens == "simple")
            for number in range(LONG_ROUNDS if long_run else 4):
                traffic.make_leader(cluster.members["abac"[number % 4]])
                traffic.send(ROUND_REQUESTS, [etcd, *traffic.members])
                traffic.check_agreement()
            check_run(traffic, long_run)


@pytest.mark.long
@pytest.mark.parametrize(("tokens", "peers"), [("simple", "tcp"), ("signed", "etcd")])
def test_members_agree_through_an_upgrade(tmp_path, tokens, peers, long_run):
    """The states stay equal while members of both releases take turns as the leader.

    Each member is killed, so the new release replays its log and what it has missed.
    """
    old_program = release(RELEASE, tmp_path / "release")
    options = (*flags(tokens, tmp_path), f"--peer-transport={peers}")
    with Cluster(tmp_path, ("lmdb", "rocksdb", "memory"), options) as cluster:
        members = list(cluster.members.values())
        for member in members:
            member.command = [*old_program, *member.command[1:]]
        cluster.start()
        with Traffic(members, get_seed(3 + (tokens == "signed"))) as traffic:
            traffic.enable_auth()
            for member in members:
                others = [other for other in members if other is not member]
                traffic.make_leader(others[0])
                traffic.send(ROUND_REQUESTS // 3)
                member.kill()
                traffic.send(ROUND_REQUESTS // 3, others)
                member.command = cluster.command(member)
                member.start()
                for number in range(LONG_ROUNDS // 3 if long_run else 1):
                    traffic.make_leader(members[(number + 1) % 3])
                    traffic.send(ROUND_REQUESTS)
                    traffic.check_agreement()
            check_run(traffic, long_run)


@pytest.mark.long
def test_members_agree_after_a_stop_from_the_legacy_rules(tmp_path):
    """All members are killed, so each replays its log before etcd's rules take over."""
    old_program = release(LEGACY_RELEASE, tmp_path / "release")
    backends = "lmdb", "rocksdb", "memory"
    with Cluster(tmp_path, backends, flags("simple", tmp_path)) as cluster:
        members = list(cluster.members.values())
        for member in members:
            member.command = [*old_program, *member.command[1:]]
        cluster.start()
        with Traffic(members, get_seed(3)) as traffic:
            traffic.enable_auth()
            traffic.send(ROUND_REQUESTS)
            traffic.make_leader(members[1])
            members[0].kill()
            traffic.send(ROUND_REQUESTS, members[1:])
            cluster.kill()
            for member in members:
                member.command = cluster.command(member)
            cluster.start()
            for member in members:
                member.wait_for_log(lambda text: SWITCHED in text or None, 60)
            traffic.check_agreement()
            traffic.send(ROUND_REQUESTS)
            traffic.check_agreement()
