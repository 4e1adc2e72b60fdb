"""A rolling upgrade of a cluster with passwords and an archive, under traffic."""

from __future__ import annotations

import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import revstore
from revstore.client import OutcomeUnknown
from tests.support.cluster import Cluster
from tests.support.etcdctl import ENV, ETCDCTL
from tests.support.process import REVSTORE, LoggingProcess, run_command, wait_for
from tests.support.releases import RELEASE, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = "--user=root:secret"
APP = {"user": "app", "password": "app-secret", "timeout_s": 60}


class Traffic:
    """Writers that put unique keys. Any error but an unknown outcome ends them."""

    def __init__(self, urls):
        self.acknowledged = {}
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor()
        self._writers = [
            self._pool.submit(self._write, number, endpoints)
            for number, endpoints in enumerate(urls)
        ]

    def _write(self, number, endpoints):
        with revstore.connect(endpoints, **APP) as client:
            for count in itertools.count():
                if self._stopping.wait(0.005):
                    return
                key = f"app/{number}/{count}".encode()
                try:
                    self.acknowledged[key] = client.put(key, "value").revision
                except OutcomeUnknown:
                    # The member was stopped during the call.
                    continue

    def wait_for_writes(self, count):
        goal = len(self.acknowledged) + count

        def reached():
            for writer in self._writers:
                assert not writer.done(), writer.exception()
            return len(self.acknowledged) >= goal

        wait_for(reached, "more writes")

    def stop(self):
        self._stopping.set()
        self._pool.shutdown()
        for writer in self._writers:
            writer.result()


def enable_authentication(cluster):
    cluster.ctl("user", "add", "root:secret")
    cluster.ctl("user", "grant-role", "root", "root")
    cluster.ctl("user", "add", "app:app-secret")
    cluster.ctl("role", "add", "app")
    cluster.ctl("role", "grant-permission", "app", "readwrite", "app/", "--prefix")
    cluster.ctl("user", "grant-role", "app", "app")
    cluster.ctl("auth", "enable")


def find_leader(cluster):
    def find():
        for member in cluster.running():
            with revstore.connect(member.tcp_url, user="root", password="secret") as c:
                if c.maintenance.status().is_leader:
                    return member
        return None

    return wait_for(find, "a leader")


def revisions(store):
    return {pair.key: pair.mod_revision for pair in store.range(prefix="app/")}


def logged_errors(member):
    lines = [line for line in member.log_text.splitlines() if line.startswith("{")]
    return [line for line in lines if json.loads(line)["level"] in ("error", "fatal")]


@pytest.mark.sample("first-auto")
@pytest.mark.parametrize("membership", ["static", "auto"])
@pytest.mark.parametrize("leader_turn", ["first", "last"])
def test_secured_upgrade_loses_and_refuses_nothing(
    tmp_path, leader_turn, membership, long_run
):
    """Writes, watches and leases go on, and the archive restores all of it."""
    old_program = release(RELEASE, tmp_path / "release")
    archive = tmp_path / "archive"
    archive.mkdir()
    # On a busy machine, a shorter timeout would cause elections of its own.
    flags = ["--election-timeout=2000", f"--archive={archive.as_uri()}"]
    if membership == "auto":
        flags += ["--auto-membership", "--restore-if-empty"]
    writes = 1000 if long_run else 100
    with Cluster(tmp_path, flags=flags) as cluster:
        members = list(cluster.members.values())
        for member in members:
            member.command = [*old_program, *member.command[1:]]
        cluster.start()
        enable_authentication(cluster)
        leader = find_leader(cluster)
        order = [member for member in members if member is not leader]
        order.insert(0 if leader_turn == "first" else 2, leader)
        grpc = ",".join(member.client_url for member in members)
        tcp = ",".join(member.tcp_url for member in members)
        watch = [ETCDCTL, f"--endpoints={grpc}", "--user=app:app-secret", "watch"]
        watch += ["--prefix", "app/", "--rev=1"]
        with (
            LoggingProcess(watch, tmp_path / "watch.log", ENV) as go_watcher,
            revstore.connect(grpc, **APP) as client,
            client.watch(prefix="app/") as watcher,
            client.lease(60, keep=True) as lease,
        ):
            go_watcher.spawn()
            traffic = Traffic([grpc, tcp])
            try:
                traffic.wait_for_writes(writes)
                for member in order:
                    assert member.stop() == 0
                    member.command = cluster.command(member)
                    member.start()
                    cluster.ctl(ROOT, "endpoint", "health")
                    traffic.wait_for_writes(writes)
            finally:
                traffic.stop()
            client.put("app/end", "value")
            stored = revisions(client)
            assert traffic.acknowledged.items() <= stored.items()
            in_order = sorted(stored, key=stored.get)
            events = [watcher.next_event(timeout_s=60) for _ in in_order]
            assert [event.key for event in events] == in_order
            go_watcher.wait_for_log(lambda text: "app/end" in text or None, 60)
            lines = go_watcher.log_text.encode().splitlines()
            assert [line for line in lines if line.startswith(b"app/")] == in_order
            assert not lease.lost
        # The leader stops first, so that it uploads its last changes.
        leader = find_leader(cluster)
        for member in sorted(members, key=lambda member: member is not leader):
            assert logged_errors(member) == []
            assert member.stop() == 0
    run_command(REVSTORE, "archive", "verify", archive.as_uri())
    revstore.restore(archive.as_uri(), tmp_path / "restored")
    with revstore.open(tmp_path / "restored") as restored:
        assert revisions(restored) == stored
