"""Compares revstore with etcd using etcd's benchmark tool, h2load and our client."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from revstore.proto import rpc_pb2
from revstore_bench.comparisons import Benchmark, WorkloadBenchmark, wait_for_flush
from revstore_bench.connection import Connection
from revstore_bench.interference import InterferenceBenchmark
from revstore_bench.measure import Sample, Usage
from revstore_bench.processes import MeasurementError, anonymous_mb, cpu_s
from revstore_bench.remote import (
    KEEP_ALIVE,
    PUT,
    RANGE,
    WATCH,
    Caller,
    get_revision,
    grant_leases,
)
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchCluster, disk_mb
from revstore_bench.shapes import (
    KV_SHAPES,
    LOADS,
    WRITE_SHAPES,
    BaselineBenchmark,
    SecureWorkloadBenchmark,
    ShapesBenchmark,
)
from revstore_bench.subjects import CLUSTER, ETCD, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.tools import parse_summary, require_tool, run_tool
from revstore_bench.workload import Workload, builtin_workloads

INITIAL_CALLS = 1000
PUT_RATE = 1000
MANY_CLIENTS = "--clients 1000 --conns 100"
PUTS = "--key-size 32 --val-size 256 --key-space-size 200000"
PUT_REQUEST = rpc_pb2.PutRequest(key=b"bench", value=bytes(256))
GET_REQUEST = rpc_pb2.RangeRequest(key=b"bench")
RENEW_S = 10.0
STREAMS_PER_CLIENT = 100
BASELINE_VARIABLE = "REVSTORE_BENCH_BASELINE"
"""Names an earlier release's ``revstore`` program, and enables its benchmark."""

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
    *(Target("shapes", f"rate during {load}", at_least=1.2) for load in LOADS),
    Target("shapes", "memory_mb during load", at_most=1),
    Target("baseline", f"cpu_us during {BaselineBenchmark.LOAD}", at_most=1.4),
)


def _tool_benchmarks() -> list[Benchmark]:
    watch = f"watch-latency --put-rate {PUT_RATE}"
    puts = ToolBenchmark(
        "tool-puts", "1000 puts, random keys", f"put {MANY_CLIENTS} {PUTS}"
    )
    put_alone = ToolBenchmark("tool-put", "one put at a time", f"put {PUTS}")
    get_alone = ToolBenchmark("tool-get", "one get at a time", "range bench")
    # These are close to their targets and their rounds differ by 20%, so run more.
    # A sample of puts must also be long enough to make its unflushed end negligible.
    puts.use_more_rounds(weight=9, sample_s=14)
    put_alone.use_more_rounds(weight=2.5, sample_s=2)
    get_alone.use_more_rounds(weight=2, sample_s=2)
    benchmarks: list[Benchmark] = [
        puts,
        ToolBenchmark(
            "tool-txns", "1000 transactions", f"txn-put {MANY_CLIENTS} {PUTS}"
        ),
        ToolBenchmark(
            "tool-gets", "1000 linearizable gets", f"range bench {MANY_CLIENTS}"
        ),
        put_alone,
        get_alone,
        ToolBenchmark(
            "tool-leases", "leases kept alive", "lease-keepalive --clients 100"
        ),
        ToolBenchmark(
            "tool-watch", f"100 watchers, {PUT_RATE} puts/s", watch, "p99_us"
        ),
    ]
    if shutil.which("h2load"):
        benchmarks.append(H2loadBenchmark("h2load-puts", "1000 puts, one key", PUT))
        benchmarks.append(
            H2loadBenchmark("h2load-gets", "1000 linearizable gets, one key", RANGE)
        )
    return benchmarks


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    benchmarks = _tool_benchmarks()

    def add_workload(
        name: str, title: str, level: str, clients: int, **fields: Any
    ) -> None:
        options = {key: fields.pop(key, False) for key in ("tls", "follower")}
        workload = Workload(name=name, title=title, clients=clients, **fields)
        benchmarks.append(WorkloadBenchmark(workload, level, **options))

    get, put = {"get": 1.0}, {"put": 1.0}
    add_workload("three-puts", "three members: 1000 puts", CLUSTER, 1000, mix=put)
    add_workload(
        "three-gets", "three members: 1000 gets, leader", CLUSTER, 1000, mix=get
    )
    title = "three members: 1000 gets, follower"
    add_workload("three-gets-follower", title, CLUSTER, 1000, mix=get, follower=True)
    sizes = {"rows": 10_000, "keys": 10_000, "value_bytes": 1024}
    for clients in (1, 8):
        title = f"ranges of 10,000 keys of 1 KB, {clients} at a time"
        name = f"ranges-{clients}"
        add_workload(name, title, SERVER, clients, mix={"range": 1.0}, **sizes)
    add_workload("tls", "1000 puts over TLS", SERVER, 1000, mix=put, tls=True)
    benchmarks.append(InterferenceBenchmark(10_000 if small else 100_000))
    benchmarks.append(SizeBenchmark(50_000 if small else 1_000_000))
    benchmarks.append(IdleBenchmark(1000 if small else 10_000))
    subjects = [Subject("revstore", "lmdb", extra_flags=flags), Subject(ETCD, ETCD)]
    scale = 0.1 if small else 1.0
    kubernetes = builtin_workloads()["kubernetes"]

    def variant(name: str, title: str) -> Workload:
        return replace(kubernetes, name=name, title=f"{title}: Kubernetes")

    benchmarks += [
        WorkloadBenchmark(kubernetes, SERVER),
        StartBenchmark(),
        ShapesBenchmark("shapes", "request shapes", LOADS, scale),
        ShapesBenchmark("auth", "TLS and auth", KV_SHAPES, scale, secure=True),
        SecureWorkloadBenchmark(variant("auth-kubernetes", "TLS and auth")),
        ShapesBenchmark("three", "three members", WRITE_SHAPES, scale, level=CLUSTER),
        WorkloadBenchmark(variant("three-kubernetes", "three members"), CLUSTER),
    ]
    entries: list[Entry] = [(bench, subjects) for bench in benchmarks]
    if program := os.environ.get(BASELINE_VARIABLE):
        baseline = Subject(BaselineBenchmark.BASELINE, "lmdb")
        entries.append((BaselineBenchmark(program, scale), [subjects[0], baseline]))
    return entries


class ToolBenchmark(Benchmark):
    """Generates load with etcd's ``benchmark`` tool."""

    warmups = 1
    program, label = "benchmark", "etcd's benchmark"

    def __init__(self, name: str, title: str, load: str, metric: str = "rate") -> None:
        super().__init__(Comparison(name, f"{self.label}: {title}", SERVER, metric))
        self._load, self._is_watch = load, load.startswith("watch")
        self._total, self._rates = INITIAL_CALLS, [0.0]
        self._writes = "put" in load.lower()
        # The last flush happens after the sample, so a sample needs several of them.
        self.weight = 2.5 if self._writes and not self._is_watch else 1.0

    def use_more_rounds(self, *, weight: float, sample_s: float) -> None:
        """Fill ``weight`` shares of the run's time with samples of this length."""
        self.weight, self.sample_max_s, self.rounds_max = weight, sample_s, 100

    def set_up(self, subject: Subject, directory: Path) -> None:
        require_tool(self.program)
        super().set_up(subject, directory)
        self.clusters[subject.name].members[0].request(PUT, PUT_REQUEST)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        if rate := PUT_RATE if self._is_watch else min(self._rates, default=0.0):
            self._total = max(100, int(rate * seconds))
        self._rates = []

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        command = [self.program, *self._arguments(cluster)]
        usage, before = Usage(cluster.pids), os.times()
        sample = self._parse(run_tool(command, cluster.members[0]))
        after = os.times()
        if self._writes:
            wait_for_flush(subject)  # Its CPU time belongs to this sample.
        generator_s = after.children_user - before.children_user
        generator_s += after.children_system - before.children_system
        sample["generator_us"] = generator_s * 1e6 / self._total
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
            previous_revision = get_revision(connection)
            sample = super().sample(subject)
            new_revisions = get_revision(connection) - previous_revision
        if self._load == PUT and new_revisions != self._total:
            raise MeasurementError(
                f"{self._total} puts created {new_revisions} revisions"
            )
        return sample

    def _arguments(self, cluster: BenchCluster) -> list[str]:
        data = (PUT_REQUEST if self._load == PUT else GET_REQUEST).SerializeToString()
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
        self.workload = Workload(
            mix={"get": 1}, keys=keys, value_bytes=100, clients=100
        )

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        cluster.members[0].stop()
        sample = {"disk_mb": disk_mb(cluster.directory)}
        start = time.perf_counter()
        cluster.members[0].start()
        cluster.leader()
        sample["open_ms"] = (time.perf_counter() - start) * 1e3
        return {**sample, "memory_mb": anonymous_mb(cluster.members[0].pid)}


class StartBenchmark(Benchmark):
    """CPU time from starting the process until it accepts a write."""

    rounds_max, weight = 5, 0.5

    def __init__(self, keys: int = 9000) -> None:
        title = f"CPU time to start with {keys:,} keys of 1 KB"
        super().__init__(Comparison("start", title, SERVER, "cpu_s"))
        self.workload = Workload(mix={"get": 1}, keys=keys, value_bytes=1000)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        cluster.members[0].stop()
        cluster.members[0].start()
        return {"cpu_s": cpu_s(cluster.leader().pid)}


class IdleBenchmark(Benchmark):
    """The cost of idle clients, which hold watches open and keep leases alive."""

    def __init__(self, count: int) -> None:
        title = f"{count:,} idle watch streams, {count:,} leases kept alive"
        super().__init__(Comparison("idle", title, SERVER, "memory_mb"))
        self._count = count

    def set_up(self, subject: Subject, directory: Path) -> None:
        super().set_up(subject, directory)
        with Connection(self.clusters[subject.name].members[0].port) as connection:
            grant_leases(connection, self._count)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        with ExitStack() as stack:
            connections = [
                stack.enter_context(Caller(cluster.members[0].port))
                for _ in range(self._count // STREAMS_PER_CLIENT)
            ]
            for number, connection in enumerate(connections):
                open_idle_watches(connection, number)
            usage = Usage(cluster.pids)
            renewed = self._keep_alive(connections)
            cpu_us = usage.cpu_s() * 1e6 / max(1, renewed)
            return {"memory_mb": anonymous_mb(cluster.pids[0]), "cpu_us": cpu_us}

    def _keep_alive(self, callers: Sequence[Caller]) -> int:
        """Renew the leases at a steady rate; return the number of renewals."""
        start, renewed = time.monotonic(), 0
        while (elapsed := time.monotonic() - start) < self.sample_s:
            due = int(elapsed * self._count / RENEW_S)
            for lease in range(renewed, due):
                caller = callers[lease % len(callers)]
                renew = rpc_pb2.LeaseKeepAliveRequest(ID=lease % self._count + 1)
                caller.start((KEEP_ALIVE, renew.SerializeToString()))
                caller.flush()
            renewed = due
            time.sleep(0.01)
        return renewed


def open_idle_watches(connection: Connection, number: int) -> None:
    """Open watch streams on keys that never change."""
    for stream in range(STREAMS_PER_CLIENT):
        create = rpc_pb2.WatchCreateRequest(key=b"idle/%d/%d" % (number, stream))
        watch = rpc_pb2.WatchRequest(create_request=create)
        connection.open(WATCH, watch.SerializeToString())
    connection.flush()
    created = 0
    while created < STREAMS_PER_CLIENT:
        created += len(connection.messages())
