"""Compares members on PostgreSQL with Raft, and varies their number and its latency.

Each subject gets its own PostgreSQL server on this machine, with default settings.
"""

from __future__ import annotations

import asyncio
import time
from asyncio import StreamReader, StreamWriter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

import psutil
from msgspec.structs import replace

from revstore.common.ports import reserve_port
from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import MANY_CLIENTS, Benchmark, WorkloadBenchmark
from revstore_bench.measure import Sample
from revstore_bench.processes import cpu_s
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchCluster, BenchServer, wait_for
from revstore_bench.subjects import CLUSTER, Subject
from revstore_bench.tables import Target
from revstore_bench.workload import Workload
from revstore_conformance.transport.channel import Proxy
from revstore_library.client.loopthread import LoopThread
from revstore_postgres.temporary import LocalServer, local_server
from tests.benchmarks.targets import FailoverBenchmark

POSTGRES = "postgres"
RAFT = "raft"
VALUE_BYTES = 4000
CROWDED_SAMPLE_S = 4.0
CATCH_UP_TIMEOUT_S = 900.0

TARGETS = (
    Target("puts", at_least=0.8),
    Target("failover", "seconds", at_most=3, subject=POSTGRES),
)


class Setup(NamedTuple):
    """The shape of one subject's cluster."""

    members: int = 3
    latency_s: float = 0.0
    """Added to every round trip to the database."""


SETUPS: Mapping[str, Setup] = {
    POSTGRES: Setup(),
    RAFT: Setup(),
    "+1 ms": Setup(latency_s=0.001),
    "+5 ms": Setup(latency_s=0.005),
    "1 member": Setup(members=1),
    "7 members": Setup(members=7),
}


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Compare PostgreSQL and Raft."""
    subjects = []
    for name in SETUPS:
        consensus = f"--consensus={RAFT if name == RAFT else POSTGRES}"
        subjects.append(Subject(name, "lmdb", extra_flags=(consensus, *flags)))

    def workload(name: str, title: str, kind: str, clients: int) -> Benchmark:
        fields = Workload(name=name, title=title, mix={kind: 1}, clients=clients)
        return PostgresWorkload(replace(fields, keys=2000), CLUSTER)

    failover = Comparison("failover", "writes resume after a kill", CLUSTER, "seconds")
    return [
        (workload("puts", "1000 puts", "put", 1000), subjects),
        (workload("put", "one put at a time", "put", 1), subjects),
        (workload("gets", "1000 linearizable gets", "get", 1000), subjects),
        (PostgresFailover(failover), subjects[:2]),
        (EmptyMember(10_000_000 if small else 1_000_000_000), [subjects[4]]),
    ]


class DelayingProxy(Proxy):
    """Delays the server's replies without limiting their bandwidth."""

    def __init__(self, server: LocalServer, delay_s: float) -> None:
        super().__init__(server.url)
        self._server_port = server.port
        self._delay_s = delay_s

    async def forward(self, source: StreamReader, target: StreamWriter) -> None:
        if target.get_extra_info("peername")[1] == self._server_port:
            await super().forward(source, target)
            return
        loop = asyncio.get_running_loop()
        while data := await source.read(1 << 16):
            loop.call_later(self._delay_s, target.write, data)
        await asyncio.sleep(self._delay_s)


class OnPostgres(Benchmark):
    """Runs each subject as ``SETUPS`` describes it."""

    def __init__(self, comparison: Comparison) -> None:
        super().__init__(comparison)
        self.databases: dict[str, LocalServer] = {}
        self._resources: dict[str, ExitStack] = {}

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        setup = SETUPS[subject.name]
        flags = list(self.flags)
        if subject.name != RAFT:
            url = self._start_database(subject.name, setup.latency_s)
            flags += [f"--set=postgres.url={url}"]
        cluster = BenchCluster(subject, path, setup.members, flags=flags)
        self._resources.setdefault(subject.name, ExitStack()).callback(cluster.close)
        for member in cluster.members:
            wait_for("all members", member.accepts_put)
        return cluster

    def _start_database(self, name: str, latency_s: float) -> str:
        stack = self._resources[name] = ExitStack()
        server = self.databases[name] = stack.enter_context(local_server())
        server.create()
        server.start()
        if not latency_s:
            return server.url
        thread = stack.enter_context(closing(LoopThread("database proxy")))
        proxy = DelayingProxy(server, latency_s)
        port = thread.run(proxy.open).rpartition(":")[2]
        stack.callback(thread.run, proxy.stop)
        return server.url.replace(f":{server.port}/", f":{port}/")

    def tear_down(self, subject: Subject) -> Sample:
        with self._resources.pop(subject.name, ExitStack()):
            return super().tear_down(subject)


class PostgresWorkload(WorkloadBenchmark, OnPostgres):
    """Also reports the database's CPU time per write."""

    warmups = 1

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        # A shorter sample would end before all clients have had a turn.
        is_crowded = self.workload.clients >= MANY_CLIENTS
        super().start_round(subjects, max(seconds, CROWDED_SAMPLE_S * is_crowded))

    def sample(self, subject: Subject) -> Sample:
        database = self.databases.get(subject.name)
        member = self.clusters[subject.name].members[0]
        if database is None or not self.workload.writes:
            return super().sample(subject)
        used_s = _cpu_s(database)
        revision = member.status().header.revision
        sample = super().sample(subject)
        writes = max(1, member.status().header.revision - revision)
        return {**sample, "cpu_us_database": (_cpu_s(database) - used_s) * 1e6 / writes}


class PostgresFailover(FailoverBenchmark, OnPostgres):
    """Time from killing the leader until the new leader accepts a write."""

    weight = 0.5
    # A put that is forwarded to the dead leader would wait for its own timeout.
    is_serving = staticmethod(BenchServer.is_leader)


class EmptyMember(OnPostgres):
    """Time from starting a member with an empty directory until it serves requests."""

    # A bulk load and its snapshots can delay a commit for more than a second.
    flags = ("--quota-backend-bytes=17179869184", "--election-timeout=5000")
    rounds_max = 1
    weight = 0.1

    def __init__(self, size_bytes: int) -> None:
        title = f"an empty member serves {size_bytes / 1e9:g} GB of values"
        super().__init__(Comparison("empty-member", title, CLUSTER, "seconds"))
        keys = size_bytes // VALUE_BYTES
        self.workload = Workload(mix={"get": 1}, keys=keys, value_bytes=VALUE_BYTES)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        name = f"empty-{reserve_port()}"
        peer_url = f"http://127.0.0.1:{reserve_port()}"
        start = time.perf_counter()
        member = cluster.spawn(name, {name: peer_url}, "new")
        try:
            # A member listens only after it has caught up.
            wait_for(name, lambda: member.status().leader, 0.05, CATCH_UP_TIMEOUT_S)
            seconds = time.perf_counter() - start
            return {"seconds": seconds, "cpu_us": cpu_s(member.pid) * 1e6}
        finally:
            member.stop()


def _cpu_s(server: LocalServer) -> float:
    """Return the CPU time of the server's processes, including those that have exited."""
    pid = int((server.data / "postmaster.pid").read_text().split()[0])
    postmaster = psutil.Process(pid)
    total = sum(postmaster.cpu_times()[:4])
    for child in postmaster.children():
        with suppress(psutil.NoSuchProcess):
            total += sum(child.cpu_times()[:2])
    return total


command = suite_command("postgres", suite, targets=TARGETS)
