"""Compares revstore with etcd using etcd's benchmark tool, h2load and our client."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from msgspec.structs import replace

from revstore.proto import rpc_pb2
from revstore_bench import lagging_watchers, remote, shapes
from revstore_bench.comparisons import Benchmark, WorkloadBenchmark, wait_for_flush
from revstore_bench.connection import Connection
from revstore_bench.fixed_rate import COMPACTION, QUIET, FixedRateBenchmark, all_chores
from revstore_bench.interference import InterferenceBenchmark
from revstore_bench.many_rows import ManyRowsBenchmark
from revstore_bench.measure import Sample, Usage
from revstore_bench.processes import MeasurementError, anonymous_mb, cpu_s
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchCluster, disk_mb
from revstore_bench.shapes import KV_SHAPES, WRITE_SHAPES, ShapesBenchmark
from revstore_bench.subjects import CLUSTER, ETCD, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.tools import parse_summary, run_tool
from revstore_bench.workload import Workload, builtin_workloads

INITIAL_CALLS = 1000
PUT_RATE = 1000
WATCHES = f"watch-latency --put-rate {PUT_RATE}"
MANY_CLIENTS = "--clients 1000 --conns 100"
PUTS = "--key-size 32 --val-size 256 --key-space-size 200000"
PUT_REQUEST = rpc_pb2.PutRequest(key=b"bench", value=bytes(256))
GET_REQUEST = rpc_pb2.RangeRequest(key=b"bench")
GETS = Workload(mix={"get": 1})
RENEW_S = 10.0
STREAMS_PER_CLIENT = 100

TARGETS = (
    Target("tool-puts", at_least=1.8),
    Target("tool-gets", at_least=3),
    Target("h2load-gets", at_least=3),
    Target("tool-put", at_least=1.1),
    Target("tool-get", at_least=2),
    Target("three-puts", at_least=1.3),
    Target("three-gets", at_least=2),
    Target("three-gets-follower", at_least=2),
    Target("ranges-8", at_least=1.2),
    Target("size", "disk_mb", at_most=1.15),
    Target("size", "memory_mb", at_most=0.3),
    Target("interference", "max_us", at_most=50_000, subject="revstore"),
    Target("idle", "memory_mb", at_most=1),
    Target("kubernetes", at_least=1.2),
    Target("start", "cpu_s", at_most=0.5, subject="revstore"),
    *(Target("shapes", f"rate during {load}", at_least=1.2) for load in shapes.LOADS),
    Target("shapes", "memory_mb during load", at_most=1),
    Target("many-rows", "cpu_s during compaction", at_most=2),
    Target("many-rows", "cpu_s during backup", at_most=2.5),
    Target("many-rows", "cpu_s during restore", at_most=2.5),
    Target("many-rows", "cpu_s during HashKV", at_most=4),
    Target("many-rows", "cpu_s during catch-up", at_most=1.5),
    Target("many-rows", "cpu_s during restart", at_most=1),
    Target("fixed-rate", "seconds during backup", at_most=1.5),
    Target("fixed-rate", "seconds during compaction", at_most=1.5),
    Target("fixed-rate", "p50_us during a list", at_most=1.5),
    Target("fixed-rate", "p50_us during a watcher's catch-up", at_most=1.5),
    *(
        Target("fixed-rate", f"p99_us during {chore}", at_most=1)
        for chore in all_chores(0)
        if chore != COMPACTION
    ),
    *(
        Target("lagging-watchers", f"seconds during {load}", at_most=3)
        for load in lagging_watchers.LOADS
    ),
    Target("fixed-rate", f"max_us during {COMPACTION}", at_most=1),
    Target("fixed-rate", f"event_p99_us during {QUIET}", at_most=1),
    Target("three-fixed-rate", f"p50_us during {QUIET}", at_most=1.1),
    Target("three-fixed-rate", f"p99_us during {QUIET}", at_most=1.3),
)


TOOL_LOADS = {
    "tool-puts": ("1000 puts, random keys", f"put {MANY_CLIENTS} {PUTS}"),
    "tool-txns": ("1000 transactions", f"txn-put {MANY_CLIENTS} {PUTS}"),
    "tool-gets": ("1000 linearizable gets", f"range bench {MANY_CLIENTS}"),
    "tool-put": ("one put at a time", f"put {PUTS}"),
    "tool-get": ("one get at a time", "range bench"),
    "tool-leases": ("leases kept alive", "lease-keepalive --clients 100"),
    "tool-watch": (f"100 watchers, {PUT_RATE} puts/s", WATCHES),
}
MORE_ROUNDS = {"tool-puts": (9.0, 14.0), "tool-put": (2.5, 2.0), "tool-get": (2.0, 2.0)}
"""The weight and the sample length of loads whose rounds differ by 20%. A sample of puts
must also be long enough to make its unflushed end negligible."""
THREE_GETS = "three members: 1000 gets"


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Compare with the etcd on PATH."""
    benchmarks: list[Benchmark] = [ToolBenchmark(n, *t) for n, t in TOOL_LOADS.items()]
    if shutil.which("h2load"):
        for kind, path in ("puts", remote.PUT), ("gets", remote.RANGE):
            title = f"1000 {kind}, one key"
            benchmarks.append(H2loadBenchmark(f"h2load-{kind}", title, path))
    scale = 0.1 if small else 1.0
    kubernetes = builtin_workloads()["kubernetes"]

    def variant(name: str, title: str) -> Workload:
        return replace(kubernetes, name=name, title=f"{title}: Kubernetes")

    benchmarks += [
        WorkloadBenchmark(
            _crowd("three-puts", "three members: 1000 puts", "put"), CLUSTER
        ),
        WorkloadBenchmark(
            _crowd("three-gets", f"{THREE_GETS}, leader", "get"), CLUSTER
        ),
        WorkloadBenchmark(
            _crowd("three-gets-follower", f"{THREE_GETS}, follower", "get"),
            CLUSTER,
            follower=True,
        ),
        *(WorkloadBenchmark(_long_ranges(clients), SERVER) for clients in (1, 8)),
        WorkloadBenchmark(_crowd("tls", "1000 puts over TLS", "put"), SERVER, tls=True),
        InterferenceBenchmark(10_000 if small else 100_000),
        SizeBenchmark(50_000 if small else 1_000_000),
        IdleBenchmark(1000 if small else 10_000),
        WorkloadBenchmark(kubernetes, SERVER),
        StartBenchmark(),
        ShapesBenchmark("shapes", "request shapes", shapes.LOADS, scale),
        ShapesBenchmark("auth", "TLS and auth", KV_SHAPES, scale, secure=True),
        shapes.SecureWorkloadBenchmark(variant("auth-kubernetes", "TLS and auth")),
        ShapesBenchmark("three", "three members", WRITE_SHAPES, scale, level=CLUSTER),
        WorkloadBenchmark(variant("three-kubernetes", "three members"), CLUSTER),
        ManyRowsBenchmark(int(200_000 * scale)),
        FixedRateBenchmark("fixed-rate", int(50_000 * scale), 300),
        FixedRateBenchmark("three-fixed-rate", int(10_000 * scale), 100, CLUSTER),
    ]
    subjects = [Subject("revstore", "lmdb", extra_flags=flags), Subject(ETCD, ETCD)]
    entries: list[Entry] = [(bench, subjects) for bench in benchmarks]
    catch_up = lagging_watchers.LaggingWatchersBenchmark(int(40_000 * scale))
    entries.append((catch_up, [*subjects, Subject("revstore-rocksdb", "rocksdb")]))
    return entries


def _crowd(name: str, title: str, operation: str) -> Workload:
    return Workload(name=name, title=title, clients=1000, mix={operation: 1})


def _long_ranges(clients: int) -> Workload:
    return Workload(
        name=f"ranges-{clients}",
        title=f"ranges of 10,000 keys of 1 KB, {clients} at a time",
        keys=10_000,
        value_bytes=1024,
        rows=10_000,
        clients=clients,
        mix={"range": 1},
    )


class ToolBenchmark(Benchmark):
    """Generates load with etcd's ``benchmark`` tool."""

    warmups = 1
    program = "benchmark"
    label = "etcd's benchmark"

    def __init__(self, name: str, title: str, load: str) -> None:
        self._load = load
        self._is_watch = load.startswith("watch")
        metric = "p99_us" if self._is_watch else "rate"
        super().__init__(Comparison(name, f"{self.label}: {title}", SERVER, metric))
        self._total = INITIAL_CALLS
        self._rates = [0.0]
        self._writes = "put" in load.lower()
        # The last flush happens after the sample, so a sample needs several of them.
        self.weight = 2.5 if self._writes and not self._is_watch else 1.0
        if name in MORE_ROUNDS:
            self.weight, self.sample_max_s = MORE_ROUNDS[name]
            self.rounds_max = 100

    def set_up(self, subject: Subject, directory: Path) -> None:
        super().set_up(subject, directory)
        self.clusters[subject.name].members[0].request(remote.PUT, PUT_REQUEST)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        if rate := PUT_RATE if self._is_watch else min(self._rates, default=0.0):
            self._total = max(100, int(rate * seconds))
        self._rates = []

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        command = [self.program, *self._arguments(cluster)]
        usage = Usage(cluster.pids)
        before_s = sum(os.times()[2:4])
        sample = self._parse(run_tool(command, cluster.members[0]))
        sample["generator_us"] = (sum(os.times()[2:4]) - before_s) * 1e6 / self._total
        if self._writes:
            wait_for_flush(subject)  # Its CPU time belongs to this sample.
        self._rates.append(sample["rate"])
        return {**sample, "cpu_us": usage.cpu_s() * 1e6 / self._total}

    def _arguments(self, cluster: BenchCluster) -> list[str]:
        total = "--put-total" if self._is_watch else "--total"
        endpoint = f"127.0.0.1:{cluster.members[0].port}"
        return f"--endpoints {endpoint} {self._load} {total} {self._total}".split()

    def _parse(self, output: str) -> Sample:
        return parse_summary(output)


class H2loadBenchmark(ToolBenchmark):
    """Generates load with the much cheaper ``h2load``; ``load`` is the RPC path."""

    program = label = "h2load"

    def sample(self, subject: Subject) -> Sample:
        with Connection(self.clusters[subject.name].members[0].port) as connection:
            previous_revision = remote.get_revision(connection)
            sample = super().sample(subject)
            created = remote.get_revision(connection) - previous_revision
        if self._load == remote.PUT and created != self._total:
            raise MeasurementError(f"{self._total} puts created {created} revisions")
        return sample

    def _arguments(self, cluster: BenchCluster) -> list[str]:
        request = PUT_REQUEST if self._load == remote.PUT else GET_REQUEST
        data = request.SerializeToString()
        body = cluster.directory / "body"
        body.write_bytes(b"\0" + len(data).to_bytes(4, "big") + data)
        headers = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        url = f"http://127.0.0.1:{cluster.members[0].port}{self._load}"
        return [f"-n{self._total}", "-c50", "-m20", f"-d{body}", *headers, url]

    def _parse(self, output: str) -> Sample:
        rate = re.search(r"finished in .*?, ([\d.]+) req/s", output)
        if rate is None or " 0 failed, 0 errored" not in output:
            raise MeasurementError(f"h2load: {output[-300:]}")
        return {"rate": float(rate[1])}


class SizeBenchmark(Benchmark):
    """Disk and memory usage after a restart."""

    rounds_max = 3

    def __init__(self, keys: int) -> None:
        title = f"{keys:,} keys of 100 bytes, after a restart"
        super().__init__(Comparison("size", title, SERVER, "disk_mb"))
        self.workload = replace(GETS, keys=keys, value_bytes=100, clients=100)

    def sample(self, subject: Subject) -> Sample:
        (member,) = (cluster := self.clusters[subject.name]).members
        member.stop()
        sample = {"disk_mb": disk_mb(cluster.directory)}
        start = time.perf_counter()
        member.restart()
        sample["open_ms"] = (time.perf_counter() - start) * 1e3
        return {**sample, "memory_mb": anonymous_mb(member.pid)}


class StartBenchmark(Benchmark):
    """CPU time from starting the process until it accepts a write."""

    rounds_max = 5
    weight = 0.5

    def __init__(self, keys: int = 9000) -> None:
        title = f"CPU time to start with {keys:,} keys of 1 KB"
        super().__init__(Comparison("start", title, SERVER, "cpu_s"))
        self.workload = replace(GETS, keys=keys, value_bytes=1000)

    def sample(self, subject: Subject) -> Sample:
        (member,) = self.clusters[subject.name].members
        member.restart()
        return {"cpu_s": cpu_s(member.pid)}


class IdleBenchmark(Benchmark):
    """The cost of idle clients, which hold watches open and keep leases alive."""

    def __init__(self, count: int) -> None:
        title = f"{count:,} idle watch streams, {count:,} leases kept alive"
        super().__init__(Comparison("idle", title, SERVER, "memory_mb"))
        self._count = count

    def set_up(self, subject: Subject, directory: Path) -> None:
        super().set_up(subject, directory)
        with Connection(self.clusters[subject.name].members[0].port) as connection:
            remote.grant_leases(connection, self._count)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        with ExitStack() as stack:
            connections = [
                stack.enter_context(remote.Caller(cluster.members[0].port))
                for _ in range(self._count // STREAMS_PER_CLIENT)
            ]
            for number, connection in enumerate(connections):
                open_idle_watches(connection, number)
            usage = Usage(cluster.pids)
            renewed = self._keep_alive(connections)
            cpu_us = usage.cpu_s() * 1e6 / max(1, renewed)
            return {"memory_mb": anonymous_mb(cluster.pids[0]), "cpu_us": cpu_us}

    def _keep_alive(self, callers: Sequence[remote.Caller]) -> int:
        """Renew the leases at a steady rate; return the number of renewals."""
        start = time.monotonic()
        renewed = 0
        while (elapsed := time.monotonic() - start) < self.sample_s:
            due = int(elapsed * self._count / RENEW_S)
            for lease in range(renewed, due):
                caller = callers[lease % len(callers)]
                renew = rpc_pb2.LeaseKeepAliveRequest(ID=lease % self._count + 1)
                caller.start((remote.KEEP_ALIVE, renew.SerializeToString()))
                caller.flush()
            renewed = due
            time.sleep(0.01)
        return renewed


def open_idle_watches(connection: Connection, number: int) -> None:
    """Open watch streams on keys that never change."""
    for stream in range(STREAMS_PER_CLIENT):
        create = rpc_pb2.WatchCreateRequest(key=b"idle/%d/%d" % (number, stream))
        watch = rpc_pb2.WatchRequest(create_request=create)
        connection.open(remote.WATCH, watch.SerializeToString())
    connection.flush()
    created = 0
    while created < STREAMS_PER_CLIENT:
        created += len(connection.messages())
