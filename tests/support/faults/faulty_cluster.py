"""Three members of revstore or etcd, with the faults that a client has to survive.

Each fault blocks its caller, so a test runs its clients on other threads.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

import revstore
from tests.support.cluster import ELECTION_MS, HEARTBEAT_MS, Cluster, MemberProcess
from tests.support.etcd import NO_TOOLS, tool
from tests.support.faults.namespaces import NO_NAMESPACES, Network, namespaces_supported
from tests.support.process import READY_S, REVSTORE, run_command, wait_for

KINDS = ("revstore", "etcd")


@contextmanager
def faulty_cluster(path: Path, kind: str) -> Iterator[FaultyCluster]:
    """Start a cluster of one of the ``KINDS``, or skip the test."""
    if not namespaces_supported():
        pytest.skip(NO_NAMESPACES)
    if kind == "etcd" and tool("etcd") is None:
        pytest.skip(NO_TOOLS)
    with Network() as network, Cluster(path, ["lmdb"] * 3, hosts=network.host) as base:
        cluster = FaultyCluster(base, network, kind)
        cluster.start(*cluster.members)
        yield cluster


class FaultyCluster:
    """A running cluster, whose members keep their addresses through every fault."""

    def __init__(self, cluster: Cluster, network: Network, kind: str) -> None:
        self._cluster = cluster
        self._network = network
        self._is_etcd = kind == "etcd"
        self._backup_numbers = count(1)
        self.members = list(cluster.members.values())
        self.urls = [member.client_url for member in self.members]
        for member in self.members:
            member.prefix = network.prefix(member.host)
            member.command = self._command(member)

    def _command(self, member: MemberProcess) -> list[str]:
        if not self._is_etcd:
            return self._cluster.command(member)
        return [
            *member.prefix,
            str(tool("etcd")),
            *self._identity(member),
            f"--listen-client-urls={member.client_url}",
            f"--advertise-client-urls={member.client_url}",
            f"--listen-peer-urls={member.peer_url}",
            f"--heartbeat-interval={HEARTBEAT_MS}",
            f"--election-timeout={ELECTION_MS}",
        ]

    def _identity(self, member: MemberProcess) -> list[str]:
        return [
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={self._cluster.initial_cluster()}",
        ]

    def connect(self, *members: MemberProcess) -> revstore.client.Client:
        """Return a new client of these members; by default, of all."""
        urls = [member.client_url for member in members or self.members]
        return revstore.connect(urls, timeout_s=READY_S, connect_timeout_s=READY_S)

    def start(self, *members: MemberProcess) -> None:
        """Start stopped members, and wait until each serves a linearizable read."""
        for member in members:
            member.spawn()
        for member in members:
            with self.connect(member) as client:
                client.get("ready")

    def leader(self) -> MemberProcess:
        """Wait for a running member that leads."""

        def find() -> MemberProcess | None:
            for member in self._cluster.running():
                with self.connect(member) as client:
                    if client.maintenance.status().is_leader:
                        return member
            return None

        return wait_for(find, "a leader", poll_s=0.1)

    @contextmanager
    def killed(self, *members: MemberProcess) -> Iterator[None]:
        """SIGKILL members, and start them again after the block."""
        for member in members:
            member.kill()
        yield
        self.start(*members)

    @contextmanager
    def partitioned(self, member: MemberProcess) -> Iterator[None]:
        """Cut a member off from its peers, but not from its clients."""
        peers = [peer.host for peer in self.members if peer is not member]
        links = [(member.host, peer) for peer in peers]
        links += [(peer, member.host) for peer in peers]
        for link in links:
            self._network.block(*link)
        yield
        for link in links:
            self._network.unblock(*link)

    @contextmanager
    def unreachable(self, *members: MemberProcess) -> Iterator[None]:
        """Silently drop all traffic of these members; by default, of all."""
        hosts = [member.host for member in members or self.members]
        for host in hosts:
            self._network.set_forwarding(host, False)
        yield
        for host in hosts:
            self._network.set_forwarding(host, True)

    def compact(self) -> None:
        """Discard all history."""
        with self.connect(*self._cluster.running()) as client:
            client.compact()

    def backup(self) -> Path:
        """Save a backup of the leader, and return its file."""
        path = self._cluster.path / f"backup-{next(self._backup_numbers)}.db"
        with self.connect(self.leader()) as client:
            client.backup(path)
        return path

    def restore(self, backup: Path, *, exact: bool = False) -> None:
        """Kill all members, and start them from a backup.

        With ``exact``, the store gives out the lost revisions again. etcd always does,
        and also keeps its cluster ID.
        """
        if self._is_etcd:
            command = [tool("etcdutl"), "snapshot", "restore", backup]
        else:
            command = [REVSTORE, "restore", backup, *["--exact-revisions"] * exact]
        with self.killed(*self.members):
            for member in self.members:
                shutil.rmtree(member.data_dir)
                run_command(*command, *self._identity(member))
