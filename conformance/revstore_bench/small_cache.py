"""Measures stores whose data does not fit into their cache."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from revstore_bench import cache_limit, measure
from revstore_bench.aged import AgedBenchmark
from revstore_bench.cache_limit import CacheLimit
from revstore_bench.comparisons import Measurement
from revstore_bench.measure import Sample, Task
from revstore_bench.operations import SEED, Generator
from revstore_bench.processes import MeasurementError
from revstore_bench.rounds import COLD_CALLS
from revstore_bench.subjects import Subject
from revstore_bench.timeline import Timeline
from revstore_bench.workload import Workload

DATA_PER_CACHE = 4
SIZE_MIN = 1_000_000_000
"""Below this, an engine's write buffers alone would be most of such a cache."""


class SmallCacheBenchmark(AgedBenchmark):
    """Limits each store's caches to a quarter of its data."""

    def __init__(self, workload: Workload, *arguments: Any) -> None:
        if cache_limit.is_simulated():
            workload = replace(workload, title=f"{workload.title} (simulated)")
        super().__init__(workload, *arguments)
        self._limits: dict[str, CacheLimit] = {}

    def set_up(self, subject: Subject, directory: Path) -> None:
        if self._page_cache_bytes(subject) <= 0:
            raise MeasurementError("its own cache exceeds a quarter of the data")
        super().set_up(subject, directory)

    def warm_caches(self, task: Task) -> None:
        subject = task.subject
        size = self._page_cache_bytes(subject)
        group = task.volumes[0].group if task.volumes else None
        limit = cache_limit.create_limit(size, task.directory, group)
        self._limits[subject.name] = limit
        self.child(task).run(partial(fill_small_cache, limit), task)

    def measurement(self, task: Task) -> Measurement:
        return partial(measure_within, self._limits[task.subject.name])

    def tear_down(self, subject: Subject) -> Sample:
        try:
            return super().tear_down(subject)
        finally:
            if limit := self._limits.pop(subject.name, None):
                limit.close()

    def _page_cache_bytes(self, subject: Subject) -> int:
        options = subject.all_options()
        own = sum(
            options[name] or 0 for name in options if name.endswith("cache_bytes")
        )
        return int(self.workload.size_bytes // DATA_PER_CACHE - own)


def fill_small_cache(limit: CacheLimit, task: Task) -> None:
    """Read random keys until the cache has been filled twice.

    The warm-up rounds would not, since the slowest subject sets their number of calls.
    """
    measure.drop_page_cache(task.directory)
    # With the rounds' seed, it would cache the very keys that they read.
    gets = Generator(task.workload.with_mix({"get": 1}), seed=SEED + 1)
    with limit.enforced():
        driver = measure.open_driver(task)
        enough = cache_limit.incoming_bytes() + 2 * limit.size_bytes
        for _ in range(0, task.workload.keys, COLD_CALLS):
            driver.run(driver.prepare(gets.take(COLD_CALLS)))
            if cache_limit.incoming_bytes() >= enough:
                return
    raise MeasurementError("too little was read from disk; is --directory in memory?")


def measure_within(limit: CacheLimit, task: Task) -> tuple[Sample, Timeline]:
    with limit.enforced():
        return measure.measure(task)
