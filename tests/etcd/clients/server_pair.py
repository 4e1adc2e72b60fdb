"""Runs the same commands on revstore and etcd, and compares the results."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from operator import methodcaller
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from tests.etcd.clients.etcdctl import EtcdctlProcess, EtcdctlTarget, Outcome
from tests.support.etcd import (
    ETCD,
    NO_ETCD,
    NO_TOOLS,
    EtcdProcess,
    free_ports,
    start_etcd,
    tool,
)
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.server import ServerProcess, start_server

View = Callable[[str], object]
"""Extracts the part of the output that should be compared."""


@dataclass
class ServerPair:
    """Runs each command on both servers, which keeps their revisions in sync."""

    targets: Sequence[EtcdctlTarget]
    """revstore, then etcd."""

    def __call__(self, *args: str, stdin: str = "", view: View = str) -> Outcome:
        return check_equal(self.run_both(*args, stdin=stdin), view)

    def ok(self, *args: str, stdin: str = "", view: View = str) -> str:
        outcome = self(*args, stdin=stdin, view=view)
        assert outcome.status == 0, (args, outcome)
        return outcome.out

    def fails(self, *args: str, stdin: str = "", error: str) -> None:
        outcome = self(*args, stdin=stdin)
        assert outcome.status != 0, (args, outcome)
        assert error in outcome.errors, (args, outcome)

    def run_both(self, *args: str, stdin: str = "") -> list[Outcome]:
        with self.start(*args) as processes:
            return [process.wait(stdin) for process in processes]

    @contextmanager
    def start(self, *args: str) -> Iterator[list[EtcdctlProcess]]:
        with ExitStack() as stack:
            yield [stack.enter_context(target.start(*args)) for target in self.targets]

    def differs(self, *args: str, ours: str, theirs: str) -> None:
        """Check that a command prints ``ours`` on revstore and ``theirs`` on etcd."""
        outcomes = self.run_both(*args)
        assert outcomes[0] != outcomes[1], (args, "no longer differs")
        for outcome, text in zip(outcomes, (ours, theirs), strict=True):
            assert text in outcome.out + outcome.errors, (args, outcomes)

    def protobuf(self, kind: type[Message], *args: str) -> Any:
        """Run a command with ``-w protobuf``, and return the decoded response."""
        with self.start(*args, "-w", "protobuf") as processes:
            assert [process.wait().status for process in processes] == [0, 0]
            ours, theirs = (strip_ids(kind.FromString(p.output())) for p in processes)
        assert ours == theirs, (args, ours, theirs)
        return ours

    def grant(self, name: str, ttl: int, *flags: str) -> None:
        """Grant a lease that later commands can refer to as ``{name}``."""
        outputs = set()
        for target in self.targets:
            output = target.ok("lease", "grant", str(ttl), *flags)
            lease_id = target.variables[name] = output.split()[1]
            target.variables[f"{name}_decimal"] = str(int(lease_id, 16))
            outputs.add(target.mask(output))
        assert len(outputs) == 1, outputs

    def run_until(self, marker: str, *args: str) -> None:
        """Interrupt a command once it prints ``marker``, and compare the output."""
        with self.start(*args) as processes:
            for process in processes:
                process.wait_for(marker)
            check_equal([process.stop() for process in processes])


def check_equal(outcomes: Sequence[Outcome], view: View = str) -> Outcome:
    ours, theirs = ((o.status, view(o.out), o.errors) for o in outcomes)
    assert ours == theirs, f"revstore: {outcomes[0]}\netcd: {outcomes[1]}"
    return outcomes[0]


def strip_ids(response: Any) -> Any:
    """Clear the header fields that differ between servers."""
    if hasattr(response, "header") and response.HasField("header"):
        for name in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(name)
    return response


def rpc(
    channel: grpc.Channel, path: str, response: type[Message], kind: str = "unary_unary"
) -> Any:
    """Return a grpcio stub for one method."""
    serialize = methodcaller("SerializeToString")
    return getattr(channel, kind)(path, serialize, response.FromString)


@contextmanager
def start_servers(
    folder: Path,
    backend: str = "memory",
    binary: str | None = tool("etcd"),
    **flags: Any,
) -> Iterator[tuple[ServerProcess, EtcdProcess]]:
    """Start revstore with ``flags``, and etcd (3.7 by default)."""
    if binary is None:
        pytest.skip(NO_TOOLS)
    with start_etcd(folder / "etcd", binary=binary, bcrypt_cost=4) as etcd:
        # Advertise real ports, because some clients connect via the member list.
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        with start_server(
            backend,
            folder / "revstore",
            name="m",
            bcrypt_cost=4,
            listen_client_urls=client,
            advertise_client_urls=client,
            listen_peer_urls=peer,
            initial_advertise_peer_urls=peer,
            initial_cluster=f"m={peer}",
            **flags,
        ) as revstore:
            yield revstore, etcd


@contextmanager
def start_pair(
    backend: str, folder: Path, transport: str = "grpc"
) -> Iterator[ServerPair]:
    """Start revstore, and the etcd release that matches the installed etcdctl."""
    if ETCD is None or ETCDCTL is None:
        pytest.skip(NO_ETCDCTL if ETCD else NO_ETCD)
    with start_servers(folder, backend, ETCD, transport=transport) as (ours, etcd):
        targets = [
            EtcdctlTarget("revstore", ours.address),
            EtcdctlTarget("etcd", etcd.address),
        ]
        for target in targets:
            output = target.ok("member", "list", "-w", "json")
            listing = json.loads(output.replace(":TERM", ":0"))
            target.variables["peer"] = listing["members"][0]["peerURLs"][0]
            for name in ("cluster", "member"):
                number = listing["header"][f"{name}_id"]
                target.variables |= {name: str(number), f"{name}_hex": f"{number:x}"}
        yield ServerPair(targets)
