"""The archive's suite; ``python -m`` runs it too. The archive is a local directory."""

from __future__ import annotations

import os
from pathlib import Path
from statistics import median

import revstore
from revstore_bench.comparisons import Benchmark
from revstore_bench.measure import Sample
from revstore_bench.processes import repeating, timed_step
from revstore_bench.record import read_metrics
from revstore_bench.results import Comparison
from revstore_bench.runner import Entry
from revstore_bench.servers import BenchCluster, run_command, wait_for
from revstore_bench.subjects import EMBEDDED, Subject
from revstore_bench.suites import count_option, suite_command
from revstore_bench.tools import run_tool
from revstore_bench.vs_etcd import ToolBenchmark

ARCHIVED = "archived"
PUTS = "put --clients 200 --key-size 32 --val-size 256 --key-space-size 20000"
STEADY = "--rate 2000 --total 6000"
VALUE_BYTES = 100_000
POLL_S = 0.1


def suite(flags: tuple[str, ...], small: bool, megabytes: int) -> list[Entry]:
    """Measure the archive's cost for puts, its lag, and restores of two sizes."""
    megabytes = max(1, megabytes // 10) if small else megabytes
    servers = [Subject(name, "lmdb", extra_flags=flags) for name in (ARCHIVED, "plain")]
    sizes = [Subject(f"{size} MB", "lmdb") for size in (10 * megabytes, megabytes)]
    title = "restore random values, a fifth of them from the log"
    restore = Restore(Comparison("restore", title, EMBEDDED, "seconds during restore"))
    return [(ArchivedPuts("puts", "200 puts", PUTS), servers), (restore, sizes)]


class ArchivedPuts(ToolBenchmark):
    """Puts at full speed, and then the lag at 2,000 puts a second."""

    def start_cluster(self, subject: Subject, path: Path, members: int) -> BenchCluster:
        self.flags = [f"--archive={path.as_uri()}/archive"] * (subject.name == ARCHIVED)
        return super().start_cluster(subject, path, members)

    def sample(self, subject: Subject) -> Sample:
        sample = super().sample(subject)
        lags = list[float]()
        if subject.name != ARCHIVED:
            return sample
        (member,) = self.clusters[subject.name].members

        def lag_s() -> float:
            return read_metrics(member.url)["revstore_archive_lag_seconds"]

        with repeating(lambda: lags.append(lag_s()), POLL_S):
            tool = f"benchmark --endpoints 127.0.0.1:{member.port} {PUTS} {STEADY}"
            run_tool(tool.split(), member)
        wait_for("the upload", lambda: not lag_s(), POLL_S)
        return {**sample, "lag_s": median(lags), "lag_max_s": max(lags)}


class Restore(Benchmark):
    """Restores an archive whose size is the subject's name."""

    rounds_max = 1

    def set_up(self, subject: Subject, directory: Path) -> None:
        self._root = directory.parent

    def sample(self, subject: Subject) -> Sample:
        path = self._root / subject.name.replace(" ", "")
        sample = Sample()
        url = f"{path.as_uri()}/archive"
        count = int(subject.name.split()[0]) * 10**6 // VALUE_BYTES
        keys = [f"{number:09}" for number in range(count)]
        for part, archive in (keys[count // 5 :], None), (keys[: count // 5], url):
            timeout = "1h" if archive else None
            with revstore.open(
                path / "data", archive=archive, archive_close_timeout=timeout
            ) as store:
                for start in range(0, len(part), 10):
                    batch = part[start : start + 10]
                    store.put_many([(key, os.urandom(VALUE_BYTES)) for key in batch])
        with timed_step(sample, "restore", pids := list[int]()):
            run_command(["restore", url, f"--data-dir={path}/restored"], pids)
        return sample


size = count_option("--megabytes", 1000, "Restore this size, and ten times it.")
command = suite_command("archive", suite, size, duration=6)

if __name__ == "__main__":
    command()
