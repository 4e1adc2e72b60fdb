"""The project's performance targets, for a two-core machine."""

from __future__ import annotations

import time
from typing import Any

from msgspec.structs import replace

from revstore.proto import rpc_pb2
from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import Benchmark, WorkloadBenchmark
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchServer, wait_for
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.workload import Workload

MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
PUTS_PER_S = 80_000.0

LMDB = Subject("lmdb", "lmdb")
ROCKSDB = Subject("rocksdb", "rocksdb")
FILE = Subject("raw-file", "raw-file")
BOTH = LMDB, ROCKSDB


def _load(name: str, title: str, operation: str, **fields: Any) -> Workload:
    fields = {"keys": 100_000, "value_bytes": 100, **fields}
    return Workload(name=name, title=title, mix={operation: 1}, **fields)


BATCHES = "puts in transactions of 100"
WORKLOADS = (
    _load(
        "txn-puts",
        f"{BATCHES}, in order",
        "insert",
        keys=1000,
        batch=100,
        key_order="time",
    ),
    _load("txn-puts-random", f"{BATCHES}, random keys", "insert", keys=1000, batch=100),
    _load("one-put", "one durable put at a time", "put", decided_by="p50_us"),
    _load("get", "gets", "get"),
    _load("range", "ranges of 10,000 keys", "range", rows=10_000),
    _load("cluster-puts", "three members: 1000 puts", "put", clients=1000),
    _load("cluster-gets", "three members: 1000 gets", "get", clients=1000),
    Workload(
        name="large",
        title="a 2 GB store",
        value_bytes=1000,
        mix={"range": 50, "put": 50},
    ),
)


def _both_backends(comparison: str, metric: str, **bound: Any) -> list[Target]:
    return [Target(comparison, metric, subject=s.name, **bound) for s in BOTH]


TARGETS = (
    *_both_backends("txn-puts", "rate", at_least=PUTS_PER_S),
    *_both_backends("txn-puts", "cpu_us", at_most=1e6 / PUTS_PER_S),
    *_both_backends("txn-puts-random", "rate", at_least=PUTS_PER_S),
    Target("one-put", "p50_us", at_most=2),
    *_both_backends("get", "cpu_us", at_most=5),
    *_both_backends("range", "cpu_us", at_most=15_000),
    *_both_backends("million", "open_ms", at_most=150),
    *_both_backends("million", "memory_mb", at_most=150),
    *_both_backends("large", "memory_mb", at_most=400),
    Target("cluster-puts", at_least=20_000, subject="lmdb"),
    Target("cluster-gets", at_least=60_000, subject="lmdb"),
    Target("fail-over", "seconds", at_most=3, subject="lmdb"),
    Target("catch-up", at_least=100_000, subject="lmdb"),
)


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Check the performance targets."""
    loads = {load.name: load for load in WORKLOADS}
    keys = 100_000 if small else 1_000_000
    title = f"{keys:,} keys"
    loads["million"] = replace(loads["get"], name="million", title=title, keys=keys)
    loads["large"] = replace(loads["large"], keys=keys // 10 if small else 2 * keys)
    servers = [Subject("lmdb", "lmdb", extra_flags=flags)]
    subjects = {"one-put": [LMDB, FILE, ROCKSDB]}
    entries: list[Entry] = [
        (WorkloadBenchmark(loads[name], CLUSTER), servers)
        if name.startswith("cluster")
        else (WorkloadBenchmark(loads[name], EMBEDDED), subjects.get(name, BOTH))
        for name in dict.fromkeys(target.comparison for target in TARGETS)
        if name in loads
    ]
    title = "failover: time from killing the leader to the first successful put"
    failover = FailoverBenchmark(Comparison("fail-over", title, CLUSTER, "seconds"))
    catch_up = CatchUpBenchmark(50_000 if small else 400_000)
    return [*entries, (failover, servers), (catch_up, servers)]


class FailoverBenchmark(Benchmark):
    """Time from killing the leader until another member accepts a write."""

    is_serving = staticmethod(BenchServer.accepts_put)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        leader.kill()
        start = time.perf_counter()
        wait_for("a new leader", lambda: any(map(self.is_serving, others)), 0.002)
        elapsed = time.perf_counter() - start
        leader.start()
        wait_for("the old leader to rejoin", leader.accepts_put)
        return {"seconds": elapsed}


class CatchUpBenchmark(Benchmark):
    """Time until a new member has caught up by installing a snapshot."""

    flags = ("--snapshot-count=500", "--snapshot-catchup-entries=100")
    workload: Workload

    def __init__(self, keys: int) -> None:
        title = f"a new member installs a snapshot of {keys:,} keys"
        super().__init__(Comparison("catch-up", title, SERVER))
        self.workload = Workload(mix={"get": 1}, keys=keys, value_bytes=64, clients=50)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        (leader,) = cluster.members
        index = leader.status().raftAppliedIndex
        member_id, learner = cluster.spawn_learner()
        start = time.perf_counter()
        try:
            learner.wait_until_applied(index)
            return {"rate": self.workload.keys / (time.perf_counter() - start)}
        finally:
            learner.stop()
            remove = rpc_pb2.MemberRemoveRequest(ID=member_id)
            leader.request(MEMBER_REMOVE, remove)


command = suite_command("targets", suite, targets=TARGETS)
