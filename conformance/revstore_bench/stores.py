"""Ages stores, and hands them on from one workload to the next.

A new store flatters its engine: an LSM tree has no levels to merge yet, and a B+tree has
no scattered free pages. So a store is first overwritten and compacted. That can take
longer than measuring it, which is why workloads with the same data share their stores.
"""

from __future__ import annotations

import os
import shutil
import time
from contextlib import suppress
from math import ceil
from pathlib import Path

from msgspec.structs import replace

from revstore_bench import measure
from revstore_bench.contents import Contents
from revstore_bench.measure import Task, Usage
from revstore_bench.operations import SEED, Generator, overwrites
from revstore_bench.processes import IDLE_TIMEOUT_S
from revstore_bench.spread import mean
from revstore_bench.volumes import Volume
from revstore_bench.workload import Workload

OVERWRITES = 2
"""How often every key is overwritten on average, before a store is measured."""
COMPACTIONS = 40
"""The number of compactions meanwhile, unless there are fewer transactions."""
QUIET_S = 0.1
QUIET_SHARE = 0.15
"""A store is quiet if it uses less than this share of a processor for ``QUIET_S``."""


class Stores:
    """Every subject's store of one data set. They are kept or deleted together."""

    def __init__(self) -> None:
        self.root: Path | None = None
        self.generator: Generator | None = None
        """Knows the stores' keys; None until a workload has left them in good order."""
        self.contents = Contents()
        """Each store runs the same operations, so all must hold the same."""
        self.volumes: dict[str, list[Volume]] = {}
        self.users = 0
        """The number of comparisons that have yet to release the stores."""

    def locate(self, directory: Path) -> Path:
        """Return the place of the store that would otherwise go into ``directory``."""
        self.root = self.root or directory.parent
        return self.root / directory.name

    def release(self) -> None:
        """Delete the stores, unless another comparison can use them."""
        self.users -= 1
        if self.root and not (self.users and self.generator):
            shutil.rmtree(self.root, ignore_errors=True)
            self.root = None


def changes_size(workload: Workload) -> bool:
    """Return True if a workload inserts more keys than it deletes, or fewer."""
    return any(
        each.weight_in_keys("insert") != each.weight_in_keys("take", "delete")
        for each in workload.key_sets
    )


def spoils_store(workload: Workload) -> bool:
    """Return True if a workload leaves another data set than it began with."""
    return changes_size(workload) or workload.held_range or workload.shrinks


def age(task: Task) -> Contents:
    """Fill a store, and overwrite random keys while compacting its history."""
    contents = Contents()
    measure.fill(task, contents)
    load = overwrites(task.workload)
    driver = measure.open_driver(replace(task, workload=load))
    # With the rounds' seed, their first keys would be the ones written last.
    generator = Generator(load, seed=SEED + 2)
    written = 0
    wanted = OVERWRITES * load.keys
    per_compaction = ceil(wanted / mean(load.batch) / COMPACTIONS)
    while written < wanted:
        operations = generator.take(per_compaction)
        driver.run(driver.prepare(operations))
        driver.compact(driver.revision())
        contents.apply(operations)
        written += sum(operation.keys for operation in operations)
    _put_to_rest(task)
    return contents


def refresh(task: Task) -> None:
    """Recover an aged store, and compact the history that the last workload left."""
    driver = measure.open_driver(replace(task, workload=overwrites(task.workload)))
    driver.compact(driver.revision())
    _put_to_rest(task)


def _put_to_rest(task: Task) -> None:
    """Keep the engine's backlog and its unsynced writes out of the first round."""
    if task.port and task.volumes:
        # A server looks quiet until its last flush, which the limits would slow down.
        time.sleep(2 * task.subject.flush_interval_s)
    for _ in range(int(IDLE_TIMEOUT_S / QUIET_S)):
        usage = Usage(task.pids)
        time.sleep(QUIET_S)
        if usage.cpu_s() < QUIET_SHARE * QUIET_S:
            break
    measure.close_driver(task)
    for path in filter(Path.is_file, task.directory.rglob("*")):
        # A running store deletes files.
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fsync(file.fileno())
