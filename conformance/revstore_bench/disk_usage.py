"""The suite for ``revstore ctl du``; ``python -m`` runs it too."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import revstore
from revstore_bench.comparisons import Benchmark
from revstore_bench.measure import Sample
from revstore_bench.processes import MeasurementError, repeating, timed_step
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import run_command
from revstore_bench.subjects import SERVER, Subject
from revstore_bench.suites import count_option, suite_command
from revstore_bench.timeline import percentiles

VALUE = b"v" * 100
IDLE_S = 2.0
PAUSE_S = 0.002


def suite(flags: tuple[str, ...], small: bool, keys: int) -> list[Entry]:
    """Measure the time and memory of 'ctl du', and another client's latency."""
    keys = keys // 10 if small else keys
    names = f"{keys} keys", f"{keys // 10} keys"
    bench = DiskUsage(Comparison("du", "ctl du", SERVER, "seconds during du"))
    return [(bench, [Subject(name, "lmdb", extra_flags=flags) for name in names])]


class DiskUsage(Benchmark):
    """Every key has a prefix of its own, and every tenth key has an old version."""

    rounds_max = 3

    def set_up(self, subject: Subject, directory: Path) -> None:
        super().set_up(subject, directory)
        numbers = range(int(subject.name.split()[0]))
        keys = [b"/app/%09d/state" % number for number in numbers]
        for part in (keys, keys[::10]):
            self.clusters[subject.name].members[0].put_all(part, VALUE)

    def sample(self, subject: Subject) -> Sample:
        url = self.clusters[subject.name].members[0].url
        sample = Sample()
        command = f"ctl du /app/ -w json --endpoints {url}"
        pids = list[int]()
        with _other_client(url, sample, "idle time"):
            time.sleep(IDLE_S)
        with _other_client(url, sample, "du"), timed_step(sample, "du", pids):
            text = run_command(command.split(), pids)
        if f"{json.loads(text)['tree']['keys']} keys" != subject.name:
            raise MeasurementError(f"du did not find {subject.name}")
        return sample


@contextmanager
def _other_client(url: str, sample: Sample, name: str) -> Iterator[None]:
    """Alternate puts and gets meanwhile, and add their latency to the sample."""
    latencies: list[float] = []

    def call() -> None:
        start = time.perf_counter()
        _ = client.get("other") if len(latencies) % 2 else client.put("other", VALUE)
        latencies.append((time.perf_counter() - start) * 1e6)

    with revstore.connect(url, timeout_s=60) as client, repeating(call, PAUSE_S):
        yield
    sample |= {f"{k} during {name}": v for k, v in percentiles(latencies).items()}


size = count_option("--keys", 1_000_000, "Measure this many, and a tenth of it.")
command = suite_command("du", suite, size)

if __name__ == "__main__":
    command()
