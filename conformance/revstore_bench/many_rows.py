"""Measures the CPU time of everything that walks a history of many small rows."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from random import Random
from threading import Event

from revstore.proto import rpc_pb2
from revstore_bench import chores, remote
from revstore_bench.comparisons import FreshStoreBenchmark, wait_for_flush
from revstore_bench.connection import Connection
from revstore_bench.measure import Sample
from revstore_bench.processes import timed_step
from revstore_bench.results import Comparison
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import ETCD, REVSTORE, SERVER, Subject
from revstore_bench.tools import run_tool

MEMBER_REMOVE = "/etcdserverpb.Cluster/MemberRemove"
KEY_BYTES = 40
VALUE_BYTES = 256
VERSIONS = 2
PUTS_PER_TXN = 20
CLIENTS = 100
PUT_INTERVAL_S = 0.5


class ManyRowsBenchmark(FreshStoreBenchmark):
    """Takes a new store through each step in every round."""

    rounds_max = 3
    weight = 5.0
    flags = (
        f"--quota-backend-bytes={8 << 30}",
        "--feature-gates=InitialCorruptCheck=true",  # As kubeadm sets it.
    )

    def __init__(self, keys: int) -> None:
        title = f"{VERSIONS * keys:,} rows of {VALUE_BYTES} bytes"
        metric = "cpu_s during compaction"
        super().__init__(Comparison("many-rows", title, SERVER, metric))
        self.loads = STEPS
        self._keys = keys
        self._stores: dict[str, _Store] = {}

    def run_load(self, subject: Subject, step: str, /) -> Sample:
        if step == next(iter(STEPS)):
            self._renew_store(subject)
        return STEPS[step](self._stores[subject.name])

    def _renew_store(self, subject: Subject) -> None:
        cluster = self.replace_cluster(subject)
        self._stores[subject.name] = _Store(subject, cluster, self._keys)


class _Store:
    """Each public method is a step, and needs those before it."""

    def __init__(self, subject: Subject, cluster: BenchCluster, keys: int) -> None:
        self._subject = subject
        self._cluster = cluster
        self._keys = keys
        self._leader = cluster.leader()
        self._backup = cluster.directory / "backup.db"
        self._pids = [self._leader.pid]
        self._learner_id = 0

    def write(self) -> Sample:
        random = Random(self._keys)
        requests = []
        for _ in range(VERSIONS * self._keys // PUTS_PER_TXN):
            puts = [
                remote.put_op(b"%0*d" % (KEY_BYTES, n), random.randbytes(VALUE_BYTES))
                for n in random.sample(range(self._keys), PUTS_PER_TXN)
            ]
            txn = rpc_pb2.TxnRequest(success=puts)
            requests.append((remote.TXN, txn.SerializeToString()))

        def send() -> None:
            with closing(remote.Clients(self._leader.port, CLIENTS)) as clients:
                clients.run(requests)
            wait_for_flush(self._subject)  # Its CPU time belongs to this step.

        return {"cpu_s": self._measure(send)["cpu_s"]}

    def hash_keys(self) -> Sample:
        return self._measure_call(chores.hash_keys)

    def back_up(self) -> Sample:
        return self._measure_call(partial(chores.save_backup, path=self._backup))

    def restore(self) -> Sample:
        subject = self._subject
        if subject.backend == ETCD:
            command = ["etcdutl", "snapshot", "restore"]
        else:
            command = [*REVSTORE, "restore", *subject.flags()]
        command += [f"{self._backup}", f"--data-dir={self._cluster.directory}/restored"]
        return self._measure(partial(run_tool, command, self._leader))

    def add_learner(self) -> Sample:
        def join() -> None:
            self._learner_id, learner = self._cluster.spawn_learner()
            self._cluster.members.append(learner)
            self._await_learner()

        return self._measure(join)

    def restart_learner(self) -> Sample:
        def start() -> None:
            self._cluster.members[-1].start()
            self._await_learner()

        self._stop_learner()
        return self._measure(start)

    def compact(self) -> Sample:
        self._stop_learner()
        removal = rpc_pb2.MemberRemoveRequest(ID=self._learner_id)
        self._leader.request(MEMBER_REMOVE, removal)
        return self._measure_call(chores.compact)

    def _await_learner(self) -> None:
        learner = self._cluster.members[-1]
        self._pids.append(learner.pid)
        index = self._leader.status().raftAppliedIndex
        is_done = Event()
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self._put_until, is_done)
            try:
                learner.wait_until_applied(index, chores.TIMEOUT_S)
            finally:
                is_done.set()

    def _put_until(self, is_done: Event) -> None:
        """etcd's learner can hang in its start until an entry follows its snapshot."""
        while not is_done.wait(PUT_INTERVAL_S):
            self._leader.accepts_put()

    def _stop_learner(self) -> None:
        learner = self._cluster.members[-1]
        self._pids.remove(learner.pid)
        learner.stop()

    def _measure_call(self, chore: Callable[[Connection], None]) -> Sample:
        with Connection(self._leader.port, timeout_s=chores.TIMEOUT_S) as connection:
            return self._measure(partial(chore, connection))

    def _measure(self, action: Callable[[], object]) -> Sample:
        sample: Sample = {}
        with timed_step(sample, "it", self._pids):
            action()
        return {name: sample[f"{name} during it"] for name in ("cpu_s", "seconds")}


STEPS: dict[str, Callable[[_Store], Sample]] = {
    "writing": _Store.write,
    "HashKV": _Store.hash_keys,
    "backup": _Store.back_up,
    "restore": _Store.restore,
    "catch-up": _Store.add_learner,
    "restart": _Store.restart_learner,
    "compaction": _Store.compact,
}
