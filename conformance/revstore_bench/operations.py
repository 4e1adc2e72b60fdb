"""Generates a workload's operations deterministically."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from random import Random

import msgspec

from revstore_bench.workload import WRITES, Workload

SEED = 20_260_101
ZIPF = 0.99
"""Exponent of the Zipf distribution, as in YCSB."""
VALUE_COUNT = 64
TRANSACTION_BYTES = 1_000_000
"""Stays below the limit on a request's size."""
POSITIONS = 10**14
SPREAD = 61_803_398_874_989
"""Coprime to ``POSITIONS``, so that each key gets a unique position."""

Pair = tuple[bytes, bytes]


class Operation(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One call; which fields are used depends on the kind."""

    kind: str
    key: bytes = b""
    pairs: tuple[Pair, ...] = ()
    """Pairs written by a put, an insert or an update."""
    number: int = 0
    """The lease ID to renew, or the number of writes preceding a compaction."""
    end: bytes = b"\0"

    @property
    def keys(self) -> int:
        """The number of keys that it adds to the throughput."""
        return len(self.pairs) or 1


class Generator:
    """An endless stream of operations that only touch live keys."""

    def __init__(self, workload: Workload, seed: int = SEED) -> None:
        self._workload = workload
        self._random = Random(seed)
        self._format = b"/%%0%dd" % (workload.key_bytes - 1)
        self._first = 0
        self._next = workload.keys
        self._values = [_value(workload.value_bytes, n) for n in range(VALUE_COUNT)]
        skewed_keys = 0 if workload.choice == "uniform" else workload.keys
        self._weights = list(accumulate((1 + n) ** -ZIPF for n in range(skewed_keys)))

    def follow(self, earlier: Generator) -> None:
        """Go on with the keys that another workload has left."""
        self._random = earlier._random
        self._first = earlier._first
        self._next = earlier._next

    def fill(self) -> Iterator[tuple[Pair, ...]]:
        """Yield the initial pairs, one transaction at a time."""
        batch = largest_batch(self._workload)
        for first in range(0, self._workload.keys, batch):
            last = min(first + batch, self._workload.keys)
            yield tuple(self._pair(number) for number in range(first, last))

    def take(self, count: int) -> list[Operation]:
        mix = self._workload.mix
        kinds = self._random.choices(list(mix), list(mix.values()), k=count)
        ranks = self._ranks(count)
        writes = compacted = 0
        operations = []
        for kind, rank in zip(kinds, ranks, strict=True):
            if kind == "compact":
                # Compacting again without new writes would be an error.
                kind = "get" if writes - compacted < 4 else kind
                compacted = writes if kind == "compact" else compacted
            operations.append(self._make(kind, rank, writes))
            writes += kind in WRITES
        return operations

    def _make(self, kind: str, rank: int, writes: int) -> Operation:
        batch = self._workload.batch
        if kind == "insert" or (kind == "take" and self._next - self._first < 2):
            numbers = range(self._next, self._next + batch)
            self._next += batch
            return Operation("put", b"", tuple(map(self._pair, numbers)))
        if kind == "take":
            self._first += 1
            return Operation("take", self.key(self._first - 1))
        if kind == "renew":
            return Operation("renew", number=1 + rank % self._workload.leases)
        if kind == "compact":
            return Operation("compact", number=writes)
        # Rank 0 is the most popular key.
        live = self._next - self._first
        latest = self._workload.choice == "latest"
        number = self._next - 1 - rank % live if latest else self._first + rank % live
        if kind == "range":
            return self._range(number)
        if kind == "put" and batch > 1:
            offsets = {rank % live: None for rank in self._ranks(batch)}
            keys = (self._next - 1 - n if latest else self._first + n for n in offsets)
            return Operation("put", b"", tuple(map(self._pair, keys)))
        if kind == "update" and "take" in self._workload.mix:
            # A server may reorder it with the key's recent insertion or coming removal.
            margin = live // 10
            number = self._first + margin + (number - self._first) % (live - 2 * margin)
        if kind in ("put", "update"):
            return Operation(kind, b"", (self._pair(number),))
        return Operation(kind, self.key(number))

    def _ranks(self, count: int) -> list[int]:
        keys = self._workload.keys
        if not self._weights:
            return [self._random.randrange(keys) for _ in range(count)]
        return self._random.choices(range(keys), cum_weights=self._weights, k=count)

    def _range(self, number: int) -> Operation:
        """Return a range that has enough keys to fill its response."""
        load = self._workload
        live = self._next - self._first
        scale = max(0.0, 1 - load.rows / live)
        width = load.range_keys
        if load.key_order == "time":
            start = self._first + int((number - self._first) * scale)
        else:
            start = int(number * SPREAD % POSITIONS * scale)
            width = min(width * POSITIONS // live, POSITIONS)
        end = self._format % (start + width) if width else b"\0"
        return Operation("range", self._format % start, end=end)

    def key(self, number: int) -> bytes:
        if self._workload.key_order == "random":
            number = number * SPREAD % POSITIONS
        return self._format % number

    def _pair(self, number: int) -> Pair:
        return self.key(number), self._random.choice(self._values)


def largest_batch(workload: Workload) -> int:
    """Return how many of the workload's keys fit into a transaction."""
    pair_bytes = workload.key_bytes + workload.value_bytes
    return max(1, min(100, workload.keys, TRANSACTION_BYTES // pair_bytes))


def _value(size: int, seed: int) -> bytes:
    """Return a value that compresses to half its size, like most JSON documents."""
    noise = Random(seed).randbytes(size // 2)
    return (noise + b'{"kind":"value"}').ljust(size, b".")[:size]
