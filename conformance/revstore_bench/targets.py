"""The project's performance targets, for a two-core machine."""

from __future__ import annotations

import time
from typing import Any

from revstore.proto import rpc_pb2
from revstore_bench.comparisons import Benchmark, WorkloadBenchmark
from revstore_bench.measure import Sample
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import wait_for
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.workload import Workload

MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
PUTS_PER_S = 80_000.0

LMDB, ROCKSDB = Subject("lmdb", "lmdb"), Subject("rocksdb", "rocksdb")
FILE = Subject("raw-file", "raw-file")


def _both_backends(comparison: str, metric: str, **bound: Any) -> list[Target]:
    names = (LMDB.name, ROCKSDB.name)
    return [Target(comparison, metric, subject=name, **bound) for name in names]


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
    entries: list[Entry] = []
    servers = [Subject("lmdb", "lmdb", extra_flags=flags)]

    def add_workload(name: str, title: str, **fields: Any) -> None:
        level = fields.pop("level", EMBEDDED)
        subjects = fields.pop("subjects", [LMDB, ROCKSDB])
        fields = {"keys": 100_000, "value_bytes": 100, **fields}
        workload = Workload(name=name, title=title, **fields)
        entries.append((WorkloadBenchmark(workload, level), subjects))

    puts = {"mix": {"insert": 1.0}, "batch": 100, "keys": 1000}
    add_workload(
        "txn-puts", "puts in transactions of 100, in order", key_order="time", **puts
    )
    add_workload("txn-puts-random", "puts in transactions of 100, random keys", **puts)
    title, subjects = "one durable put at a time", [LMDB, FILE, ROCKSDB]
    add_workload(
        "one-put", title, mix={"put": 1.0}, subjects=subjects, decided_by="p50_us"
    )
    add_workload("get", "gets", mix={"get": 1.0})
    add_workload("range", "ranges of 10,000 keys", mix={"range": 1.0}, rows=10_000)
    keys = 100_000 if small else 1_000_000
    add_workload("million", f"{keys:,} keys", mix={"get": 1.0}, keys=keys)
    sizes = {"keys": keys // 10 if small else 2 * keys, "value_bytes": 1000}
    add_workload("large", "a 2 GB store", mix={"range": 50.0, "put": 50.0}, **sizes)
    cluster = {"level": CLUSTER, "subjects": servers, "clients": 1000}
    add_workload(
        "cluster-puts", "three members: 1000 puts", mix={"put": 1.0}, **cluster
    )
    add_workload(
        "cluster-gets", "three members: 1000 gets", mix={"get": 1.0}, **cluster
    )
    title = "failover: time from killing the leader to the first successful put"
    failover = FailoverBenchmark(Comparison("fail-over", title, CLUSTER, "seconds"))
    catch_up = CatchUpBenchmark(50_000 if small else 400_000)
    return [*entries, (failover, servers), (catch_up, servers)]


class FailoverBenchmark(Benchmark):
    """Time from killing the leader until another member accepts a write."""

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        leader.kill()
        start = time.perf_counter()
        wait_for("a new leader", lambda: any(m.accepts_put() for m in others), 0.002)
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
            wait_for(
                "the learner",
                lambda: learner.status().raftAppliedIndex >= index > 0,
                0.01,
            )
            return {"rate": self.workload.keys / (time.perf_counter() - start)}
        finally:
            learner.stop()
            remove = rpc_pb2.MemberRemoveRequest(ID=member_id)
            leader.request(MEMBER_REMOVE, remove)
