"""Generates write batches of a given size, and predicts their effect."""

from __future__ import annotations

from bisect import bisect_left
from random import Random

from revstore.interfaces.backend import Pair, Snapshot, WriteBatch
from revstore_conformance.backend.harness import KEYSPACES, read_all
from revstore_conformance.magnitudes import draw

Contents = dict[str, dict[bytes, bytes]]

ROWS_MAX = 200_000
"""The most rows that a server changes in one keyspace with one flush."""
KEY_NUMBERS = 1 << 24


class History:
    """A sequence of batches. ``states[n]`` is the contents after ``n`` of them."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.batches: list[WriteBatch] = []
        self.states: list[Contents] = [{name: {} for name in KEYSPACES}]

    def add(
        self,
        keyspace: str,
        *,
        puts: int = 0,
        deletes: int = 0,
        ranges: int = 0,
        range_rows: int = 1,
        value_bytes: int = 0,
        others: bool = True,
    ) -> WriteBatch:
        """Add a batch with exactly these counts in one keyspace.

        Some puts repeat a key, or restore one that the batch deletes. With ``others``,
        it also changes one row in each other keyspace, before and after the main part.
        """
        random, stored = self.random, sorted(self.states[-1][keyspace])
        batch, stamp = WriteBatch(), b"%d" % len(self.states)
        rest = [name for name in KEYSPACES if name != keyspace and others]
        for name in [*rest[:1], keyspace, *rest[1:]]:
            batch.keyspace(name).puts += [(b"stamp", stamp)] * (name != keyspace)
        changes = batch.keyspace(keyspace)
        for _ in range(ranges if stored else 0):
            first = random.randrange(max(len(stored) - range_rows, 0) + 1)
            end = stored[first + range_rows : first + range_rows + 1]
            changes.delete_ranges.append((stored[first], end[0] if end else None))
        changes.deletes = random.sample(stored, min(deletes, len(stored)))
        changes.deletes += self._keys(deletes - len(changes.deletes))
        keys = self._keys(puts)
        reused = (
            keys[:9] + changes.deletes[-9:] + [lo for lo, _ in changes.delete_ranges]
        )
        for position in range(10, puts - 1, 20):
            keys[position] = random.choice(reused)
        if random.random() < 0.5:  # Engines take other paths for sorted input.
            keys.sort()
        padding = random.randbytes(value_bytes)
        changes.puts = [
            (key, b"%s.%d%s" % (stamp, n, padding)) for n, key in enumerate(keys)
        ]
        self.batches.append(batch)
        self.states.append(after_batch(self.states[-1], batch))
        return batch

    def add_random(self, rows_max: int, kind: str = "") -> WriteBatch:
        """Add a batch of one ``kind`` of change, or of any mixture."""
        random, state = self.random, self.states[-1]
        names = sorted(KEYSPACES, key=lambda name: len(state[name]))
        if kind:
            return self.add(names[-1], others=False, **{kind: draw(random, 9)})
        return self.add(
            random.choice(names),
            puts=draw(random, rows_max),
            deletes=draw(random, rows_max // 10) - 1,
            ranges=random.randrange(3),
            range_rows=draw(random, 9),
            value_bytes=draw(random, 100),
            others=random.random() < 0.7,
        )

    def position(self, contents: Contents, first: int, last: int) -> int | None:
        """Return the highest number of batches that explains ``contents``."""
        numbers = range(last, first - 1, -1)
        return next((n for n in numbers if self.states[n] == contents), None)

    def _keys(self, count: int) -> list[bytes]:
        return [b"%06x" % n for n in self.random.sample(range(KEY_NUMBERS), count)]


class SortedPairs:
    """A list of pairs as the ``SortedRows`` that ``write_sorted`` takes."""

    def __init__(self, keyspace: str, rows: list[Pair]) -> None:
        self.keyspace = keyspace
        self.key_bytes_min = min(len(key) for key, _ in rows)
        self.key_bytes_max = max(len(key) for key, _ in rows)
        self.size_bytes = sum(len(key) + len(value) for key, value in rows)
        self._rows = rows

    def pairs(self, prefix: bytes = b"") -> list[Pair]:
        return [(prefix + key, value) for key, value in self._rows]


def after_batch(contents: Contents, batch: WriteBatch) -> Contents:
    """Return the contents after a batch (B-02), leaving ``contents`` unchanged."""
    result = dict(contents)
    for name, changes in batch.keyspaces.items():
        rows = result[name] = dict(contents[name])
        keys = sorted(rows) if changes.delete_ranges else []
        for lo, hi in changes.delete_ranges:
            end = None if hi is None else bisect_left(keys, hi)
            for key in keys[bisect_left(keys, lo) : end]:
                rows.pop(key, None)
        for key in changes.deletes:
            rows.pop(key, None)
        rows.update(changes.puts)
    return result


def read_contents(snapshot: Snapshot) -> Contents:
    return {name: dict(read_all(snapshot, name)) for name in KEYSPACES}


def describe(batch: WriteBatch) -> str:
    return "; ".join(
        f"{name}: {len(changes.delete_ranges)} ranges, {len(changes.deletes)} deletes, "
        f"{len(changes.puts)} puts"
        for name, changes in batch.keyspaces.items()
    )


def difference(actual: Contents, expected: Contents) -> str:
    """Summarize how two contents differ, since they are too large to print."""
    parts = []
    for name, rows in expected.items():
        if wrong := sorted({key for key, _ in rows.items() ^ actual[name].items()}):
            parts.append(
                f"{name} has {len(actual[name])} rows instead of {len(rows)}, and "
                f"{len(wrong)} keys differ, starting with {wrong[0][:40]!r}"
            )
    return "; ".join(parts)
