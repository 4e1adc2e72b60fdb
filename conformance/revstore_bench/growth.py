"""Measures how CPU time, throughput and memory change as a store grows."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path

from revstore_bench.comparisons import FLUSH_WAIT_S, Benchmark
from revstore_bench.connection import Connection
from revstore_bench.measure import Sample, Usage
from revstore_bench.operations import Generator, Operation
from revstore_bench.processes import anonymous_mb
from revstore_bench.remote import Clients, make_request
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.subjects import ETCD, SERVER, Subject
from revstore_bench.tables import Target
from revstore_bench.vs_etcd import STREAMS_PER_CLIENT, open_idle_watches
from revstore_bench.workload import Workload

BACKENDS = ("lmdb", "rocksdb")
CALLS = {1: 3000, 10: 8000, 1000: 40_000}
"""Calls per sample, by number of clients."""
LOADS = {
    **{f"{kind}s x{n}": (kind, n, 0) for kind in ("get", "put") for n in CALLS},
    "puts x1000, 10,000 watchers": ("put", 1000, 10_000),
}
"""Maps each load's name to (operation, client count, idle watcher count)."""
SIZES = (10_000_000, 10_000, 1_000_000)
SMALL_SIZES = (200_000, 10_000)


def _by_name(sizes: Sequence[int]) -> dict[str, int]:
    return {f"{size:,} keys": size for size in sizes}


TARGETS = tuple(
    Target(backend, metric, at_most=1, subject=size, baseline=ETCD)
    for backend in BACKENDS
    for metric in (f"cpu_us during {load}" for load in LOADS)
    for size in _by_name(sorted({*SIZES, *SMALL_SIZES}))
)


def suite(flags: tuple[str, ...], small: bool) -> list[Entry]:
    """Return one comparison per backend. The ratio is largest store to smallest."""
    keys = _by_name(SMALL_SIZES if small else SIZES)
    return [
        (GrowthBenchmark(b, keys), [Subject(n, b, extra_flags=flags) for n in keys])
        for b in (*BACKENDS, ETCD)
    ]


class GrowthBenchmark(Benchmark):
    """Gets and puts on uniformly random keys. Subjects differ only in size."""

    rounds_max = 5
    flags = (f"--quota-backend-bytes={8 << 30}",)

    def __init__(self, backend: str, keys: dict[str, int]) -> None:
        super().__init__(Comparison(backend, backend, SERVER, "memory_mb"))
        self._keys = keys
        self._generators: dict[str, Generator] = {}
        self._samples: dict[str, Sample] = {}
        self._errors: dict[str, Exception] = {}
        self._startup_mb: dict[str, float] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        # Load in key order; ten million random inserts would take much longer.
        self.workload = Workload(
            mix={"put": 1},
            keys=self._keys[subject.name],
            value_bytes=100,
            key_order="time",
        )
        self._generators[subject.name] = Generator(self.workload)
        super().set_up(subject, directory)
        # Restart, so that memory left over from the bulk load is not counted.
        cluster = self.clusters[subject.name]
        cluster.members[0].stop()
        cluster.members[0].start()
        cluster.leader()
        self._startup_mb[subject.name] = anonymous_mb(cluster.members[0].pid)

    def start_round(self, subjects: Sequence[Subject], seconds: float) -> None:
        """Run each load on all sizes in a row, before the machine's speed drifts."""
        self._samples = {subject.name: {} for subject in subjects}
        for load, size in product(LOADS, self._samples):
            try:
                self._samples[size] |= self._measure(size, load)
            except Exception as error:
                self._errors.setdefault(size, error)

    def sample(self, subject: Subject) -> Sample:
        if subject.name in self._errors:
            raise self._errors[subject.name]
        return {
            **self._samples[subject.name],
            "memory_mb": anonymous_mb(self.clusters[subject.name].members[0].pid),
            "memory_mb during startup": self._startup_mb[subject.name],
        }

    def _measure(self, size: str, load: str) -> Sample:
        (member,) = self.clusters[size].members
        kind, count, watchers = LOADS[load]
        requests = [
            make_request(Operation(kind, put.pairs[0][0], put.pairs), 0, 0)
            for put in self._generators[size].take(CALLS[count])
        ]
        with ExitStack() as stack, closing(Clients(member.port, count)) as clients:
            for n in range(watchers // STREAMS_PER_CLIENT):
                open_idle_watches(stack.enter_context(Connection(member.port)), n)
            usage, start = Usage([member.pid]), time.perf_counter()
            clients.run(requests)
            rate = len(requests) / (time.perf_counter() - start)
            time.sleep(FLUSH_WAIT_S if kind == "put" else 0)
            cpu_us = usage.cpu_s() * 1e6 / len(requests)
        return {f"rate during {load}": rate, f"cpu_us during {load}": cpu_us}
