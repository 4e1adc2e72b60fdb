"""A local cluster of ``revstore serve`` processes.

Each member gets its own loopback address in 127.0.0.0/8, so clusters can use the
standard ports without colliding.
"""

from __future__ import annotations

import itertools
import os
import subprocess
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

from tests.support.etcdctl import ENV, ETCDCTL, NO_ETCDCTL
from tests.support.process import READY_S, REVSTORE, wait_for
from tests.support.server import SEGMENT_BYTES, ServerProcess, ready_line

HEARTBEAT_MS = 50
ELECTION_MS = 500
UNHEALTHY_ATTEMPTS = 30
_hosts = itertools.count(1)


def free_host() -> str:
    """Return a loopback address that is unused in this test run."""
    number = next(_hosts)
    pid = os.getpid()
    return f"127.{64 + (pid >> 8) % 128}.{pid & 0xFF}.{number % 254 + 1}"


class MemberProcess(ServerProcess):
    """A cluster member's process."""

    def __init__(self, name: str, path: Path, backend: str, host: str) -> None:
        super().__init__((), path / f"{name}.log", None)
        self.name = name
        self.host = host
        self.prefix: tuple[str, ...] = ()
        """A command prefix, for example to enter a network namespace."""
        self.backend = backend
        self.data_dir = path / name
        self.peer_url = f"http://{self.host}:2380"
        self.client_url = f"http://{self.host}:2379"
        self.tcp_url = f"tcp://{self.host}:2378"

    @property
    def member_id(self) -> str:
        """The member ID from the log, in hexadecimal."""
        return str(self.ready["member_id"])


class Cluster:
    """A set of named members, which are killed when the ``with`` block exits."""

    def __init__(
        self,
        path: Path,
        backends: Sequence[str] = ("lmdb", "rocksdb", "lmdb"),
        flags: Sequence[str] = (),
        hosts: Callable[[], str] = free_host,
    ) -> None:
        """``hosts`` allocates each member's address, including members added later."""
        self.path = path
        self.hosts = hosts
        self.flags = tuple(flags)
        self.members: dict[str, MemberProcess] = {}
        for name, backend in zip("abcdefg", backends, strict=False):
            self.members[name] = MemberProcess(name, path, backend, hosts())
        for member in self.members.values():
            member.command = self.command(member)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def running(self) -> list[MemberProcess]:
        """Return the members that have not exited."""
        return [m for m in self.members.values() if m.returncode is None]

    def kill(self) -> None:
        """Kill all members."""
        for member in self.members.values():
            member.kill()

    def initial_cluster(self) -> str:
        """Return the ``--initial-cluster`` value that lists every member."""
        return ",".join(f"{m.name}={m.peer_url}" for m in self.members.values())

    def command(self, member: MemberProcess, *flags: str) -> list[str]:
        """Return a member's command line; ``flags`` override the defaults."""
        return [
            *member.prefix,
            REVSTORE,
            "serve",
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--backend={member.backend}",
            f"--listen-client-urls={member.client_url},{member.tcp_url}",
            f"--listen-peer-urls={member.peer_url}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={self.initial_cluster()}",
            f"--heartbeat-interval={HEARTBEAT_MS}",
            f"--election-timeout={ELECTION_MS}",
            f"--set=segment.segment_bytes={SEGMENT_BYTES}",
            *self.flags,
            *flags,
        ]

    def start(self) -> None:
        """Start all members and wait until they are ready."""
        for member in self.members.values():
            member.spawn()
        for member in self.members.values():
            self.await_ready(member)

    def await_ready(self, member: MemberProcess) -> None:
        """Wait until a spawned member accepts clients."""
        member.ready = member.wait_for_log(ready_line, READY_S)
        member.url = member.client_url

    def add(self, name: str, backend: str, *, learner: bool) -> MemberProcess:
        """Add a member to the running cluster and start it."""
        member = MemberProcess(name, self.path, backend, self.hosts())
        options = ["--learner"] if learner else []
        self.ctl("member", "add", name, f"--peer-urls={member.peer_url}", *options)
        self.members[name] = member
        member.command = self.command(member, "--initial-cluster-state=existing")
        member.start()
        return member

    def promote(
        self, learner: MemberProcess, through: MemberProcess | None = None
    ) -> None:
        """Promote a caught-up learner via ``through`` (default: the leader)."""

        def promoted() -> bool:
            endpoint = through or self.leader()
            listed = self.ctl("member", "list", on=endpoint)
            if "true" in listed:
                self.ctl("member", "promote", learner.member_id, on=endpoint)
            return "true" not in listed

        wait_for(promoted, "the promotion")

    def ctl(
        self,
        *args: str,
        on: Sequence[MemberProcess] | MemberProcess | None = None,
        fails: bool = False,
    ) -> str:
        """Run etcdctl against ``on`` (default: all members) and return its output.

        The command must fail if ``fails`` is set, and succeed otherwise.
        """
        assert ETCDCTL is not None, NO_ETCDCTL
        targets = list(self.members.values()) if on is None else on
        if isinstance(targets, MemberProcess):
            targets = [targets]
        endpoints = ",".join(member.client_url for member in targets)
        command = [ETCDCTL, f"--endpoints={endpoints}", "--command-timeout=15s", *args]
        for _ in range(UNHEALTHY_ATTEMPTS):
            result = subprocess.run(
                command, env=ENV, capture_output=True, text=True, timeout=60
            )
            # Membership can only change once the members have been connected a while.
            if fails or args[0] != "member" or "unhealthy cluster" not in result.stderr:
                break
            threading.Event().wait(1)
        text = result.stdout + result.stderr
        assert (result.returncode != 0) == fails, f"{args}: {text}"
        return text if fails else result.stdout

    def leader(self) -> MemberProcess:
        """Wait for a leader and return it."""

        def find_leader() -> MemberProcess | None:
            for member in self.running():
                status = self.ctl("endpoint", "status", on=member)
                if status.split(", ")[4] == "true":
                    return member
            return None

        return wait_for(find_leader, "a leader")

    def followers(self) -> list[MemberProcess]:
        """Return the running followers."""
        leader = self.leader()
        return [member for member in self.running() if member is not leader]
