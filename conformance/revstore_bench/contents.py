"""A model of what a store must hold, by which its answers are checked.

The model follows a sample of the keys, chosen by their checksums, so that its size does
not depend on the store's. It knows a value by its checksum too.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from itertools import pairwise
from random import Random
from zlib import crc32

import msgspec

from revstore_bench.operations import Operation
from revstore_bench.remote import PROBE_KEY

KEYS_MAX = 25_000
DELETED_MAX = 200
REMOVING = ("take", "delete")

Checksum = int | None
"""Of a value; None stands for a key that does not exist."""


class Questions(msgspec.Struct, frozen=True):
    keys: list[bytes]
    """To be read one by one."""
    ranges: list[tuple[bytes, bytes]]
    """The start and the end of each range."""
    rows: int
    """The limit of each range."""


class Page(msgspec.Struct, frozen=True):
    """The answer to a range."""

    rows: list[tuple[bytes, Checksum]]
    count: int
    """The store's count of the keys from the range's start to its last row."""


class Answers(msgspec.Struct, frozen=True):
    """One for each of the ``Questions``, in their order."""

    values: list[Checksum]
    pages: list[Page]


class Findings(msgspec.Struct, frozen=True):
    checked: int
    """The number of answers; each row of a range is one."""
    mistakes: list[str]


def checksum(value: bytes | None) -> Checksum:
    return None if value is None else crc32(value)


class Contents:
    """The values that the sampled keys may have after the operations so far."""

    def __init__(self) -> None:
        self._allowed: dict[bytes, set[Checksum]] = {}
        self._deleted: deque[bytes] = deque(maxlen=DELETED_MAX)
        self._stride = 1
        """One key in this many is in the sample."""

    def apply(self, operations: Iterable[Operation]) -> None:
        """Add operations that begin after all earlier ones have ended.

        Concurrent clients can reorder them, so any write of a key may be its last.
        """
        outcomes: dict[bytes, set[Checksum]] = defaultdict(set)
        for operation in operations:
            for key, value in operation.pairs:
                if self._is_sampled(key):
                    outcomes[key].add(checksum(value))
            if operation.kind in REMOVING:
                for key in filter(self._is_sampled, operation.targets):
                    outcomes[key].add(None)
        for key, allowed in outcomes.items():
            if allowed == {None}:
                self._allowed.pop(key, None)
                self._deleted.append(key)
            else:
                self._allowed[key] = allowed
        while len(self._allowed) > KEYS_MAX:
            self._stride *= 2
            kept = filter(self._is_sampled, self._allowed)
            self._allowed = {key: self._allowed[key] for key in kept}

    def questions(self, gets: int, ranges: int, rows: int) -> Questions:
        """Choose up to this many live keys and ranges, and the keys deleted last."""
        random = Random(0)
        live = sorted(self._allowed)
        keys = random.sample(live, min(gets, len(live)))
        keys += filter(self._is_sampled, self._deleted)
        # A server counts a range to its end, which would be slow in a large store.
        edges = [b"\0", *live[rows::rows], b"\xff"]
        spans = list(pairwise(edges))
        return Questions(keys, random.sample(spans, min(ranges, len(spans))), rows)

    def judge(self, questions: Questions, answers: Answers) -> Findings:
        mistakes: list[str] = []
        for key, value in zip(questions.keys, answers.values, strict=True):
            mistakes += self._check_value("a get", key, value)
        live = sorted(self._allowed)
        for (start, end), page in zip(questions.ranges, answers.pages, strict=True):
            mistakes += _check_shape(page, start, end, questions.rows)
            found = dict(page.rows)
            is_cut_off = len(page.rows) == questions.rows
            covered = page.rows[-1][0] if is_cut_off else end
            expected = live[bisect_left(live, start) : bisect_left(live, covered)]
            known = {*expected, *filter(self._is_sampled, found)} - {PROBE_KEY}
            for key in sorted(known):
                mistakes += self._check_value("a range", key, found.get(key))
        rows = sum(len(page.rows) for page in answers.pages)
        return Findings(len(answers.values) + rows, mistakes)

    def _is_sampled(self, key: bytes) -> bool:
        return crc32(key) % self._stride == 0

    def _check_value(self, call: str, key: bytes, value: Checksum) -> Iterator[str]:
        if value in self._allowed.get(key, {None}):
            return
        if value is None:
            yield f"{call} missed the key {_show(key)}"
        elif key in self._allowed:
            yield f"{call} gave a wrong value for the key {_show(key)}"
        else:
            yield f"{call} found the key {_show(key)}, which should not exist"


def _check_shape(page: Page, start: bytes, end: bytes, limit: int) -> Iterator[str]:
    keys = [key for key, _ in page.rows]
    if keys != sorted({key for key in keys if start <= key < end})[:limit]:
        yield f"the range from {_show(start)} broke its order, its bounds or its limit"
    elif page.count != len(keys):
        yield f"a count from {_show(start)} gave {page.count} for {len(keys)} keys"


def _show(key: bytes) -> str:
    return repr(key[:80])[1:]
