"""Performance targets of the project, for a machine with two cores."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from revstore.proto import rpc_pb2
from revstore_bench.connection import Connection, LoadError
from revstore_bench.contests import ServerWork, WorkloadWork
from revstore_bench.measure import Sample, Task, fill
from revstore_bench.processes import (
    MeasureError,
    run_in_process,
)
from revstore_bench.remote import PUT, put_op
from revstore_bench.results import Contest
from revstore_bench.runner import Entry, Suite
from revstore_bench.servers import STATUS, Cluster, Member, free_port
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.workload import Workload

MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"
MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
TIMEOUT_S = 60.0
PUTS_PER_S = 80_000.0

LMDB, ROCKSDB = Subject("lmdb", "lmdb"), Subject("rocksdb", "rocksdb")
FILE = Subject("raw-file", "raw-file")


def _both_backends(contest: str, metric: str, **bound: float) -> list[Target]:
    names = (LMDB.name, ROCKSDB.name)
    return [Target(contest, metric, subject=name, **bound) for name in names]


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


def suite(flags: Sequence[str] = (), *, small: bool = False) -> Suite:
    """Return all loads with their subjects."""
    entries: list[Entry] = []
    servers = [Subject("lmdb", "lmdb", more_flags=tuple(flags))]

    def load(name: str, title: str, **fields: Any) -> None:
        level = fields.pop("level", EMBEDDED)
        subjects = fields.pop("subjects", [LMDB, ROCKSDB])
        fields = {"keys": 100_000, "value_bytes": 100, **fields}
        workload = Workload(name=name, title=title, **fields)
        entries.append((WorkloadWork(workload, level), subjects))

    puts = {"mix": {"insert": 1.0}, "batch": 100, "keys": 1000}
    load("txn-puts", "puts in transactions of 100, in order", key_order="time", **puts)
    load("txn-puts-random", "the same, random keys", **puts)
    title, subjects = "one durable put at a time", [LMDB, FILE, ROCKSDB]
    load("one-put", title, mix={"put": 1.0}, subjects=subjects, decided_by="p50_us")
    load("get", "gets", mix={"get": 1.0})
    load("range", "ranges of 10,000 keys", mix={"range": 1.0}, rows=10_000)
    keys = 100_000 if small else 1_000_000
    load("million", f"{keys:,} keys", mix={"get": 1.0}, keys=keys)
    sizes = {"keys": keys // 10 if small else 2 * keys, "value_bytes": 1000}
    load("large", "a store of 2 GB", mix={"range": 50.0, "put": 50.0}, **sizes)
    cluster = {"level": CLUSTER, "subjects": servers, "clients": 1000}
    load("cluster-puts", "three members: 1000 puts", mix={"put": 1.0}, **cluster)
    load("cluster-gets", "three members: 1000 gets", mix={"get": 1.0}, **cluster)
    entries.append((FailOverWork(), servers))
    entries.append((CatchUpWork(50_000 if small else 400_000), servers))
    return Suite(entries, TARGETS)


class FailOverWork(ServerWork):
    """Time from killing the leader until another member accepts a write."""

    warm_ups = 0

    def __init__(self) -> None:
        title = "fail-over: time from kill -9 of the leader to the first accepted put"
        super().__init__(
            Contest(name="fail-over", title=title, decided_by="seconds", level=CLUSTER)
        )

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        leader.kill()
        begin = time.perf_counter()
        while not any(accepts_put(cluster, member) for member in others):
            if time.perf_counter() - begin > TIMEOUT_S:
                raise MeasureError("no member accepted a put in time")
            time.sleep(0.002)
        elapsed = time.perf_counter() - begin
        leader.start()
        while not accepts_put(cluster, leader):
            time.sleep(0.05)
        return {"seconds": elapsed}


def accepts_put(cluster: Cluster, member: Member) -> bool:
    try:
        with cluster.connect(member) as connection:
            connection.request(PUT, put_op(b"first").request_put.SerializeToString())
            return True
    except (LoadError, OSError):
        return False


class CatchUpWork(ServerWork):
    """Time until a new member has caught up by installing a snapshot."""

    warm_ups = 0

    def __init__(self, keys: int) -> None:
        title = f"a new member installs a snapshot of {keys:,} keys"
        flags = ["--snapshot-count=500", "--snapshot-catchup-entries=100"]
        super().__init__(Contest(name="catch-up", title=title, level=SERVER), flags)
        self._workload = Workload(mix={"get": 1}, keys=keys, value_bytes=64, clients=50)

    def begin(self, subject: Subject, directory: Path) -> None:
        super().begin(subject, directory)
        port = self.clusters[subject.name].members[0].port
        task = Task(
            subject=subject, workload=self._workload, directory=directory, port=port
        )
        run_in_process(fill, task)

    def sample(self, subject: Subject) -> Sample:
        cluster = self.clusters[subject.name]
        (leader,) = cluster.members
        peer = f"http://127.0.0.1:{free_port()}"
        with cluster.connect() as connection:
            request = rpc_pb2.MemberAddRequest(peerURLs=[peer], isLearner=True)
            response = connection.request(MEMBER_ADD, request.SerializeToString())
            added = rpc_pb2.MemberAddResponse.FromString(response)
            target_index = applied_index(connection)
        begin = time.perf_counter()
        learner = cluster.join(subject, peer, added.members)
        try:
            while not self._has_applied(cluster, learner, target_index):
                learner.check()
                if time.perf_counter() - begin > TIMEOUT_S:
                    raise MeasureError("the new member did not catch up in time")
                time.sleep(0.01)
            return {"rate": self._workload.keys / (time.perf_counter() - begin)}
        finally:
            learner.stop()
            with cluster.connect(leader) as connection:
                remove = rpc_pb2.MemberRemoveRequest(ID=added.member.ID)
                connection.request(MEMBER_REMOVE, remove.SerializeToString())

    def _has_applied(self, cluster: Cluster, member: Member, index: int) -> bool:
        try:
            with cluster.connect(member) as connection:
                return applied_index(connection) >= index
        except (LoadError, OSError):
            return False


def applied_index(connection: Connection) -> int:
    response = connection.request(STATUS, b"")
    return rpc_pb2.StatusResponse.FromString(response).raftAppliedIndex
