"""Reads a store's keys back between its rounds, where that costs no measured time."""

from __future__ import annotations

from math import ceil
from typing import Protocol

from revstore_bench import measure
from revstore_bench.contents import Answers, Contents, Page, Questions, checksum
from revstore_bench.measure import Task
from revstore_bench.operations import Pair, largest_batch
from revstore_bench.processes import resumed
from revstore_bench.spread import largest
from revstore_bench.workload import Workload

FIRST_GETS = 300
"""During the warm-up, so that a run that is cut short has been checked too."""
LAST_GETS = 2500
GETS_PER_RANGE = 10
ROWS_PER_GET = 10
RANGE_BYTES_MAX = 3_000_000
BYTES_MAX = 100_000_000
"""The most data that the gets of a check read, and again its ranges."""


class Reader(Protocol):
    """An embedded engine, or a connection to a server."""

    def read(self, key: bytes) -> bytes | None: ...

    def rows(self, start: bytes, end: bytes, limit: int) -> list[Pair]: ...

    def count(self, start: bytes, end: bytes) -> int: ...


def choose_questions(contents: Contents, workload: Workload, gets: int) -> Questions:
    affordable = BYTES_MAX / workload.pair_bytes
    rows = max(largest_batch(workload), _longest_range(workload))
    ranges = min(gets / GETS_PER_RANGE, min(gets * ROWS_PER_GET, affordable) / rows)
    return contents.questions(int(min(gets, affordable)), ceil(ranges), rows)


def _longest_range(workload: Workload) -> int:
    """Return the most keys that a call reads or counts, as far as a check can follow.

    A backend that ends long ranges early would pass a check of short ones.
    """
    loads = workload.key_sets
    lengths = [largest(each.rows) for each in loads if each.uses("range")]
    lengths += [each.range_keys or each.keys for each in loads if each.uses("count")]
    pair_bytes = max(max(each.pair_bytes, each.for_writes.pair_bytes) for each in loads)
    return min(max(lengths, default=0), int(RANGE_BYTES_MAX / pair_bytes))


def read_back(questions: Questions, task: Task) -> Answers:
    """Put the questions to a subject's store, in its process."""
    with resumed(task.suspended_pids):
        reader = measure.open_driver(task).reader
        values = [checksum(reader.read(key)) for key in questions.keys]
        pages = [_page(reader, *span, questions.rows) for span in questions.ranges]
        if not task.stays_open:
            measure.close_driver(task)
    return Answers(values, pages)


def _page(reader: Reader, start: bytes, end: bytes, limit: int) -> Page:
    rows = [(key, checksum(value)) for key, value in reader.rows(start, end, limit)]
    count = reader.count(start, rows[-1][0] + b"\0" if rows else end)
    return Page(rows, count)
