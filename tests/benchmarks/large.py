"""Measures the operations whose cost depends on the size of a store, up to 10 GB."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from random import Random

import click

from revstore.proto import rpc_pb2
from revstore_bench import servers
from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import Benchmark
from revstore_bench.connection import LoadError
from revstore_bench.measure import Sample
from revstore_bench.processes import MeasurementError, repeating, timed_step
from revstore_bench.remote import COMPACT, RANGE, TXN, Clients, put_op
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.subjects import SERVER, Subject
from revstore_bench.tables import Target

MEMBER_PROMOTE = "/etcdserverpb.Cluster/MemberPromote"
BACKENDS = ("lmdb", "rocksdb")
STEPS = ("load", "open", "catch-up", "backup", "compaction", "restore")
PREFIX = b"large/"
PREFIX_END = b"large0"
VALUE_BYTES = 100_000
SMALL_VALUE_BYTES = 256
SMALL_VALUES = "-small-values"
"""The end of the name of a benchmark with small values."""
PUTS_PER_CALL_MAX = 100
LIVE_FRACTION = 0.8
"""The other puts overwrite a key, and leave history for the compaction."""
CLIENTS = 16
CALLS_PER_RUN = 200
COPIES = 3.5
"""Disk space needed: two members, a snapshot or a backup, and the logs."""
PROBE_INTERVAL_S = 0.2
STEP_TIMEOUT_S = 3600.0
ELECTION_WORDS = ("stall", "leader", "role")
"""Words in the log lines that explain an election."""

TARGETS = tuple(
    target
    for backend in BACKENDS
    for name, largest in ((backend, "10 GB"), (backend + SMALL_VALUES, "1 GB"))
    for target in (
        # The stores differ by a factor of ten.
        *(Target(name, f"cpu_s during {step}", at_most=15) for step in STEPS),
        *(Target(name, f"memory_mb during {step}", at_most=1.5) for step in STEPS),
        Target(name, "elections", at_most=0, subject=largest),
    )
)


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Operate stores of up to 10 GB. The ratio is larger store to smaller."""
    entries: list[Entry] = []
    kinds = ("", VALUE_BYTES, 10), (SMALL_VALUES, SMALL_VALUE_BYTES, 1)
    for suffix, value_bytes, full_gb in kinds:
        larger_gb = full_gb / 10 if small else full_gb
        sizes = {f"{gb:g} GB": int(gb * 1e9) for gb in (larger_gb, larger_gb / 10)}
        for backend in BACKENDS:
            subjects = [Subject(name, backend, extra_flags=flags) for name in sizes]
            bench = LargeBenchmark(backend + suffix, sizes, value_bytes)
            entries.append((bench, subjects))
    return entries


class LargeBenchmark(Benchmark):
    """Takes one store at a time through ``STEPS``, and then deletes it."""

    rounds_max = 1
    flags = ("--quota-backend-bytes=-1",)

    def __init__(
        self, name: str, sizes: dict[str, int], value_bytes: int = VALUE_BYTES
    ) -> None:
        super().__init__(Comparison(name, name, SERVER, "disk_mb"))
        self._value_bytes = value_bytes
        self._sizes = sizes
        self._directories: dict[str, Path] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        directory.mkdir(parents=True)
        self._directories[subject.name] = directory
        servers.require_disk(directory, COPIES * self._sizes[subject.name])

    def sample(self, subject: Subject) -> Sample:
        directory = self._directories[subject.name]
        try:
            cluster = self.start_cluster(subject, directory / "cluster", 1)
            with closing(cluster):
                puts = self._sizes[subject.name] // self._value_bytes
                store = _Store(subject, cluster, puts)
                store.load(self._value_bytes)
                store.reopen()
                store.add_member()
                store.back_up(directory / "backup.db")
                store.compact()
            shutil.rmtree(cluster.directory)
            store.restore(directory / "backup.db", directory / "restored")
            return store.sample
        finally:
            shutil.rmtree(directory)


class _Store:
    """A store under test; each step adds its metrics to ``sample``."""

    def __init__(
        self, subject: Subject, cluster: servers.BenchCluster, puts: int
    ) -> None:
        self._subject = subject
        self._cluster = cluster
        self._leader = cluster.leader()
        self._puts = puts
        self._keys = int(self._puts * LIVE_FRACTION)
        self.sample: Sample = {"elections": 0}

    def load(self, value_bytes: int) -> None:
        random = Random(self._puts)
        numbers = random.sample(range(self._keys), self._keys)
        puts_per_call = min(VALUE_BYTES // value_bytes, PUTS_PER_CALL_MAX)

        def request(first: int) -> tuple[str, bytes]:
            txn = rpc_pb2.TxnRequest()
            for put in range(first, min(first + puts_per_call, self._puts)):
                key = PREFIX + b"%010d" % numbers[put % self._keys]
                txn.success.append(put_op(key, random.randbytes(value_bytes)))
            return TXN, txn.SerializeToString()

        requests = map(request, range(0, self._puts, puts_per_call))
        clients = Clients(self._leader.port, CLIENTS)
        with closing(clients), self._step("load"), self._probing("load"):
            while run := list(islice(requests, CALLS_PER_RUN)):
                clients.run(run)

    def reopen(self) -> None:
        """Restart after a crash, which adds the log's replay to the work."""
        self._leader.kill()
        self.sample["disk_mb"] = servers.disk_mb(self._cluster.directory)
        with self._step("open", []) as pids:
            self._leader.start()
            pids.append(self._leader.pid)
            self._cluster.leader()
        self._check_keys(self._leader)

    def add_member(self) -> None:
        """Add a voter, so that a stalled leader would lose its role from now on."""
        index = self._leader.status().raftAppliedIndex
        with self._step("catch-up") as pids, self._probing("catch-up"):
            member_id, member = self._cluster.spawn_learner()
            self._cluster.members.append(member)
            pids.append(member.pid)
            member.wait_until_applied(index, STEP_TIMEOUT_S)

        def promote() -> bool:
            with suppress(LoadError):  # The learner may still be a little behind.
                request = rpc_pb2.MemberPromoteRequest(ID=member_id)
                return bool(self._leader.request(MEMBER_PROMOTE, request))
            return False

        servers.wait_for("the promotion", promote, 0.2)
        servers.wait_for("the new voter", lambda: not member.status().isLearner, 0.2)
        self._check_keys(member)

    def back_up(self, file: Path) -> None:
        endpoint = f"--endpoints=127.0.0.1:{self._leader.port}"
        with self._step("backup") as pids, self._probing("backup"):
            servers.run_command(["ctl", endpoint, "snapshot", "save", str(file)], pids)

    def compact(self) -> None:
        revision = self._leader.status().header.revision
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        with self._step("compaction"), self._probing("compaction"):
            self._leader.request(COMPACT, request, STEP_TIMEOUT_S)

    def restore(self, file: Path, directory: Path) -> None:
        flags = [f"--data-dir={directory}", *self._subject.flags()]
        with self._step("restore", []) as pids:
            servers.run_command(["restore", str(file), *flags], pids)

    def _check_keys(self, member: servers.BenchServer) -> None:
        count = rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END, count_only=True)
        response = member.request(RANGE, count, STEP_TIMEOUT_S)
        found = rpc_pb2.RangeResponse.FromString(response).count
        if found != self._keys:
            raise MeasurementError(f"a member has {found} of {self._keys} keys")

    @contextmanager
    def _step(
        self, name: str, running: Sequence[int] | None = None
    ) -> Iterator[list[int]]:
        """Measure the running servers, and the processes added to the yielded list."""
        pids = list(self._cluster.pids if running is None else running)
        with timed_step(self.sample, name, pids):
            yield pids

    @contextmanager
    def _probing(self, name: str) -> Iterator[None]:
        """Record the latency of a trickle of puts, and count the elections."""
        latencies = [0.0]

        def put() -> None:
            start = time.perf_counter()
            self._leader.accepts_put()  # A failure shows as latency or an election.
            latencies.append(time.perf_counter() - start)

        term = self._leader.status().raftTerm
        earlier_lines = len(self._leader.log_lines())
        with repeating(put, PROBE_INTERVAL_S):
            yield
        self.sample[f"max_us during {name}"] = max(latencies) * 1e6
        if elections := self._cluster.leader().status().raftTerm - term:
            self.sample["elections"] += elections
            click.echo(f"warning: {elections} election(s) during {name}", err=True)
            for line in self._leader.log_lines()[earlier_lines:]:
                if any(word in line for word in ELECTION_WORDS):
                    click.echo(line, err=True)


command = suite_command("large", suite, targets=TARGETS)
