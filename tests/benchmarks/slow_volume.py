"""Measures write latency where a write to the disk takes time, as in a cloud."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import click
from msgspec.structs import replace

from revstore_bench.commands.suites import suite_command
from revstore_bench.fixed_rate import QUIET, FixedRateBenchmark
from revstore_bench.measure import Sample
from revstore_bench.runner import Entry
from revstore_bench.subjects import CLUSTER, ETCD, LEVELS, SERVER, Subject
from revstore_bench.tables import Target
from tests.benchmarks.delayed_volume import delayed_volume

WRITES = 500
"""The fewest that give a 99th percentile, which leaves time for more rounds."""
SMALL_WRITES = 100
TARGETS = tuple(
    Target(name, f"{metric} during {QUIET}", at_most=ratio)
    for name, ratio in {"ext4": 0.6, "xfs": 0.8, "three-ext4": 0.7}.items()
    for metric in ("p50_us", "p99_us")
)


def suite(flags: tuple[str, ...], small: bool, delay_ms: float) -> list[Entry]:
    """Compare write latency with the etcd on PATH, on volumes with a delay per write.

    It needs Linux and root.
    """
    benchmarks = [
        SlowVolumeBenchmark("ext4", "ext4", delay_ms, 5000, 100, SERVER),
        SlowVolumeBenchmark("xfs", "xfs", delay_ms, 5000, 100, SERVER),
        SlowVolumeBenchmark("three-ext4", "ext4", delay_ms, 2000, 50, CLUSTER),
        SlowVolumeBenchmark(
            "three-volumes", "ext4", delay_ms, 2000, 50, CLUSTER, shares_volume=False
        ),
    ]
    for benchmark in benchmarks if small else ():
        benchmark.writes_min = SMALL_WRITES
    subjects = [Subject("revstore", "lmdb", extra_flags=flags), Subject(ETCD, ETCD)]
    return [(benchmark, subjects) for benchmark in benchmarks]


class SlowVolumeBenchmark(FixedRateBenchmark):
    """Offers a fixed rate without chores.

    Members that share a volume share its journal, so their syncs wait for each other.
    """

    rounds_max = 7

    def __init__(
        self,
        name: str,
        file_system: str,
        delay_ms: float,
        objects: int,
        rate: int,
        level: str,
        *,
        shares_volume: bool = True,
    ) -> None:
        super().__init__(name, objects, rate, level)
        self.comparison = replace(
            self.comparison,
            title=f"{file_system}, {delay_ms:g} ms per write, {self.comparison.title}",
            decided_by=f"p50_us during {QUIET}",
        )
        self.loads = [QUIET]
        self.writes_min = WRITES
        self._file_system = file_system
        self._delay_s = delay_ms / 1000
        self._shares_volume = shares_volume
        self._volumes: dict[str, ExitStack] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        directory = directory.resolve()
        volumes = self._volumes[subject.name] = ExitStack()
        members = range(LEVELS[self.comparison.level])
        data_dirs = [directory / f"m{number}" for number in members]
        for mount_point in [directory] if self._shares_volume else data_dirs:
            mount_point.mkdir(parents=True, exist_ok=True)
            volume = delayed_volume(mount_point, self._file_system, self._delay_s)
            volumes.enter_context(volume)
        super().set_up(subject, directory)
        self._write_all(subject)

    def run_load(self, subject: Subject, load: str, /) -> Sample:
        # Nothing compacts the second versions, so no round needs a burst of new ones.
        return self._offer_load(subject, load)

    def tear_down(self, subject: Subject) -> Sample:
        with self._volumes.pop(subject.name, ExitStack()):
            return super().tear_down(subject)


command = suite_command(
    "slow-volume",
    suite,
    click.option(
        "--delay-ms",
        type=click.FloatRange(min=0, max=20),
        default=0.7,
        help="The time that each write to the volume takes.",
    ),
    targets=TARGETS,
    duration=9.0,
)
