"""Clusters with both etcd and revstore members."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, MemberProcess, free_host
from tests.support.etcd import READY, needs_tools, tool
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.process import READY_S, wait_for

NEEDS_ETCD = [
    pytest.mark.slow,
    pytest.mark.etcd,
    needs_tools,
    pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL),
]

ETCD = "etcd"
"""Pseudo-backend that makes the member an etcd server."""


class MixedMember(MemberProcess):
    """An etcd or revstore member."""

    @property
    def address(self) -> str:
        return self.client_url.partition("://")[2]

    def start(self, timeout_s: float = READY_S) -> None:
        if self.backend != ETCD:
            super().start(timeout_s)
            return
        self.spawn()
        self.wait_for_log(lambda text: READY in text or None, timeout_s)


class MixedCluster(Cluster):
    """A ``Cluster`` that uses etcd's peer protocol."""

    def __init__(self, path: Path, backends: tuple[str, ...], *flags: str) -> None:
        """``flags`` are passed to every member."""
        super().__init__(path, (), flags)
        for name, backend in zip("abcdefg", backends, strict=False):
            self.members[name] = MixedMember(name, path, backend, free_host())
        for member in self.members.values():
            member.command = self.command(member)

    def command(self, member: MemberProcess, *flags: str) -> list[str]:
        command = super().command(member, "--peer-transport=etcd", *flags)
        if member.backend != ETCD:
            return command
        revstore_only = (
            "--backend=",
            "--set=",
            "--peer-transport=",
            "--listen-client-urls=",
        )
        return [
            str(tool("etcd")),
            *(arg for arg in command[2:] if not arg.startswith(revstore_only)),
            f"--listen-client-urls={member.client_url}",
            f"--advertise-client-urls={member.client_url}",
            # Otherwise etcd rejects new members until all have been connected for 5 s.
            "--strict-reconfig-check=false",
        ]

    def start(self) -> None:
        for member in self.members.values():
            member.spawn()
        for member in self.members.values():
            wait_for(partial(self.is_ready, member), f"{member.name} to start")

    def is_ready(self, member: MemberProcess) -> bool:
        """Return True once the member logs that it is ready; fail if it exited."""
        assert member.returncode is None, member.run_log_text[-4000:]
        return (READY if member.backend == ETCD else "ready to") in member.run_log_text

    def join(self, name: str, backend: str, *, voter: bool = True) -> MemberProcess:
        """Add a member as a learner, start it, and optionally promote it."""
        member = MixedMember(name, self.path, backend, free_host())
        self.ctl("member", "add", name, f"--peer-urls={member.peer_url}", "--learner")
        self.members[name] = member
        member.command = self.command(member, "--initial-cluster-state=existing")
        member.start()
        if voter:
            self.promote(member)
        return member

    def hex_id(self, member: MemberProcess) -> str:
        """Look up the member's hexadecimal id in the member list."""
        # Query the leader, because a learner would not respond.
        lines = self.ctl("member", "list", on=self.leader()).splitlines()
        return next(line.split(", ")[0] for line in lines if member.peer_url in line)

    def promote(
        self, learner: MemberProcess, through: MemberProcess | None = None
    ) -> None:
        """Promote a learner, which may be either an etcd or a revstore member."""
        member_id = self.hex_id(learner)

        def promoted() -> bool:
            target = through or self.leader()
            if "true" in self.ctl("member", "list", on=target):
                self.ctl("member", "promote", member_id, on=target)
            return "true" not in self.ctl("member", "list", on=target)

        wait_for(promoted, f"{learner.name} to be promoted")

    def leave(self, member: MemberProcess) -> None:
        """Remove a member and stop its process."""
        member_id = self.hex_id(member)
        others = [peer for peer in self.members.values() if peer is not member]
        self.ctl("member", "remove", member_id, on=others)
        member.kill()  # It would exit anyway, but etcd waits for its clients.
        del self.members[member.name]

    def make_leader(self, member: MemberProcess) -> None:
        """Transfer leadership to a member."""
        if self.leader() is not member:
            self.ctl("move-leader", self.hex_id(member), on=self.leader())
