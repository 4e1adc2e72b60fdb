"""Measures how CPU time, throughput and memory change as a store grows."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from msgspec.structs import replace

from revstore_bench.commands.suites import suite_command
from revstore_bench.comparisons import LoadsBenchmark
from revstore_bench.connection import Connection
from revstore_bench.measure import FLUSH_WAIT_S, Sample, Usage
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
PUTS = Workload(mix={"put": 1}, value_bytes=100, key_order="time")
"""Loaded in key order; ten million random inserts would take much longer."""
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
    """Compare stores of up to 10M keys. The ratio is largest store to smallest."""
    keys = _by_name(SMALL_SIZES if small else SIZES)
    return [
        (GrowthBenchmark(b, keys), [Subject(n, b, extra_flags=flags) for n in keys])
        for b in (*BACKENDS, ETCD)
    ]


class GrowthBenchmark(LoadsBenchmark):
    """Gets and puts on uniformly random keys. Subjects differ only in size."""

    loads = LOADS
    flags = (f"--quota-backend-bytes={8 << 30}",)

    def __init__(self, backend: str, keys: dict[str, int]) -> None:
        super().__init__(Comparison(backend, backend, SERVER, "memory_mb"))
        self._keys = keys
        self._generators: dict[str, Generator] = {}
        self._startup_mb: dict[str, float] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        self.workload = replace(PUTS, keys=self._keys[subject.name])
        self._generators[subject.name] = Generator(self.workload)
        super().set_up(subject, directory)
        # Restart, so that memory left over from the bulk load is not counted.
        (member,) = self.clusters[subject.name].members
        member.restart()
        self._startup_mb[subject.name] = anonymous_mb(member.pid)

    def sample(self, subject: Subject) -> Sample:
        return super().sample(subject) | {
            "memory_mb": anonymous_mb(self.clusters[subject.name].members[0].pid),
            "memory_mb during startup": self._startup_mb[subject.name],
        }

    def run_load(self, subject: Subject, load: str) -> Sample:
        (member,) = self.clusters[subject.name].members
        kind, count, watchers = LOADS[load]
        requests = [
            make_request(Operation(kind, put.pairs[0][0], put.pairs))
            for put in self._generators[subject.name].take(CALLS[count])
        ]
        with ExitStack() as stack, closing(Clients(member.port, count)) as clients:
            for n in range(watchers // STREAMS_PER_CLIENT):
                open_idle_watches(stack.enter_context(Connection(member.port)), n)
            usage = Usage([member.pid])
            start = time.perf_counter()
            clients.run(requests)
            rate = len(requests) / (time.perf_counter() - start)
            time.sleep(FLUSH_WAIT_S if kind == "put" else 0)
            return {"rate": rate, "cpu_us": usage.cpu_s() * 1e6 / len(requests)}


command = suite_command("growth", suite, targets=TARGETS)
