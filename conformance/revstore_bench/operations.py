"""Generates a workload's operations deterministically.

Keys are numbered in the order of their insertion, and deleted in that order too. With
``key_order = "random"``, both happen all over the key space.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from random import Random
from zlib import crc32

import msgspec

from revstore_bench.popularity import make_ranks, scatter
from revstore_bench.spread import quantiles, smallest
from revstore_bench.workload import BATCH_MAX, DATA_FIELDS, WRITES, Workload

SEED = 20_260_101
NOISE_BYTES_MIN = 8
"""Enough random bytes to make a value unique."""
TRANSACTION_BYTES = 1_000_000
"""Stays below the limit on a request's size."""
POSITIONS = 10**14
STRIDE = 61_803_398_874_989
"""Coprime to ``POSITIONS``, so that each key gets a unique position."""
LEASE_S = 86_400
"""Longer than any run, so that no lease expires."""
RESIZING = frozenset({"insert", "take", "delete"})

Pair = tuple[bytes, bytes]


class Operation(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """One call; which fields are used depends on the kind.

    An insert is a put. An update is like a txn that reads the key that it writes.
    """

    kind: str
    key: bytes = b""
    pairs: tuple[Pair, ...] = ()
    """Pairs written by a put, an update or a txn."""
    number: int = 0
    """A range's rows, a lease ID, or the number of writes preceding a compaction."""
    end: bytes = b"\0"
    targets: tuple[bytes, ...] = ()
    """Keys that a delete removes, or that a txn reads after comparing the first."""
    leases: tuple[int, ...] = ()
    """The lease ID of each pair, or 0; empty if no pair has one."""

    @property
    def keys(self) -> int:
        """The number of keys that it adds to the throughput."""
        return len(self.pairs or self.targets) or 1

    @property
    def puts(self) -> list[tuple[bytes, bytes, int]]:
        """The key, the value and the lease ID of each pair."""
        leases = self.leases or (0,) * len(self.pairs)
        return [(*pair, lease) for pair, lease in zip(self.pairs, leases, strict=True)]


class Generator:
    """An endless stream of operations that only touch live keys, except for misses."""

    def __init__(self, workload: Workload, seed: int = SEED) -> None:
        self._workload = workload
        self._seed = seed
        self._random = Random(seed)
        self._format = b"/%%0%dd" % (smallest(workload.key_bytes) - 1)
        self._key_bytes = quantiles(workload.key_bytes)
        self._value_bytes = quantiles(workload.value_bytes)
        self._next_size = self._value_bytes(self._random.random())
        """Drawn ahead, so that a large value that did not fit is not lost."""
        self._rows = quantiles(workload.rows)
        self._batch = quantiles(workload.batch)
        self._reads = quantiles(workload.reads)
        self._rank = make_ranks(workload)
        self._is_resizing = not RESIZING.isdisjoint(workload.mix)
        self._first = 0
        self._next = workload.keys
        self._revoked = workload.leases
        """The highest lease ID that cannot be revoked; keys use the first ones."""
        self._granted = workload.leases

    def follow(self, earlier: Generator) -> None:
        """Go on with the keys and leases that another workload has left."""
        self._random = earlier._random
        self._first = earlier._first
        self._next = earlier._next
        self._revoked = earlier._revoked
        self._granted = earlier._granted

    def fill(self) -> Iterator[tuple[Pair, ...]]:
        """Yield the initial pairs, one transaction at a time."""
        # With the operations' seed, they would write the same values again.
        random = Random(f"fill {self._seed}")
        first = 0
        while first < self._workload.keys:
            last = min(first + BATCH_MAX, self._workload.keys)
            pairs = self._pairs(range(first, last), random)
            first += len(pairs)
            yield pairs

    def take(self, count: int) -> list[Operation]:
        """Return the next operations, to be run after all earlier ones have ended."""
        mix = self._workload.mix
        revocable = self._granted
        writes = compacted = 0
        operations = []
        for kind in self._random.choices(list(mix), list(mix.values()), k=count):
            if kind == "compact":
                # Compacting again without new writes would be an error.
                kind = "get" if writes - compacted < 4 else kind
                compacted = writes if kind == "compact" else compacted
            elif kind == "revoke" and self._revoked == revocable:
                # A server may run it before a grant among these operations.
                kind = "grant"
            operations.append(self._make(kind, writes))
            writes += kind in WRITES
        return operations

    def write(
        self, pairs: tuple[Pair, ...], kind: str = "put", reads: tuple[bytes, ...] = ()
    ) -> Operation:
        """Return the operation that writes these pairs, each with its lease."""
        leases = [self._lease(key) for key, _ in pairs] if self._workload.leased else []
        return Operation(kind, b"", pairs, targets=reads, leases=tuple(leases))

    def key(self, number: int) -> bytes:
        load = self._workload
        position = number * STRIDE % POSITIONS if load.key_order == "random" else number
        key = self._format % position
        if isinstance(load.key_bytes, int):
            return key
        return key.ljust(self._key_bytes(scatter(number)), b".")

    def _make(self, kind: str, writes: int) -> Operation:
        random = self._random
        match kind:
            case "get":
                return self._get()
            case "range" | "count":
                return self._range(kind)
            case "put":
                return self.write(self._overwrites())
            case "insert":
                return self._insert(self._batch(random.random()))
            case "update":
                number = self._choose_settled()
                return self.write(
                    self._pairs([number], random), kind, (self.key(number),)
                )
            case "txn":
                reads = range(self._reads(random.random()))
                keys = tuple(self.key(self._choose_settled()) for _ in reads)
                return self.write(self._overwrites(), kind, keys)
            case "take" | "delete":
                return self._remove(kind)
            case "renew":
                return Operation(kind, number=random.randint(1, self._workload.leases))
            case "grant":
                self._granted += 1
                return Operation(kind, number=self._granted)
            case "revoke":
                self._revoked += 1
                return Operation(kind, number=self._revoked)
            case _:
                return Operation("compact", number=writes)

    def _choose(self) -> int:
        """Return the number of a live key."""
        load = self._workload
        live = self._next - self._first
        if load.choice == "uniform":
            return self._first + int(self._random.random() * live)
        rank = self._rank(self._random)
        if load.choice == "latest":
            return self._next - 1 - rank % live
        # A key keeps its rank until it is deleted, and then a newer key inherits it.
        return self._first + (rank - self._first) % load.keys % live

    def _choose_settled(self) -> int:
        """Return the number of a key that exists even if a server reorders the calls."""
        number = self._choose()
        margin = (self._next - self._first) // 10 if self._is_resizing else 0
        low = self._first + margin
        return low + (number - low) % (self._next - margin - low)

    def _get(self) -> Operation:
        key = self.key(self._choose())
        if self._random.random() < self._workload.misses:
            key = key[:-1] + b"x"  # Among the live keys, none of which ends like that.
        return Operation("get", key)

    def _range(self, kind: str) -> Operation:
        """Return a range that has enough keys to fill its response."""
        load = self._workload
        number = self._choose()
        rows = self._rows(self._random.random())
        live = self._next - self._first
        scale = max(0.0, 1 - rows / live)
        width = load.range_keys and max(load.range_keys, rows)
        if load.key_order == "time":
            start = self._first + int((number - self._first) * scale)
        else:
            start = int(number * STRIDE % POSITIONS * scale)
            width = min(width * POSITIONS // live, POSITIONS)
        end = self._format % (start + width) if width else b"\0"
        return Operation(kind, self._format % start, number=rows, end=end)

    def _overwrites(self) -> tuple[Pair, ...]:
        count = self._batch(self._random.random())
        # A transaction cannot write a key twice.
        numbers = dict.fromkeys(self._choose() for _ in range(count))
        return self._pairs(numbers, self._random)

    def _insert(self, count: int) -> Operation:
        pairs = self._pairs(range(self._next, self._next + count), self._random)
        self._next += len(pairs)
        return self.write(pairs)

    def _remove(self, kind: str) -> Operation:
        count = 1 if kind == "take" else self._batch(self._random.random())
        # An emptied store would no longer be the one that the workload describes.
        if self._next - self._first - count < self._workload.keys / 2:
            return self._insert(count)
        keys = tuple(map(self.key, range(self._first, self._first + count)))
        self._first += count
        return Operation(kind, keys[0], targets=keys)

    def _pairs(self, numbers: Iterable[int], random: Random) -> tuple[Pair, ...]:
        """Return new values for as many of the keys as fit into a transaction."""
        pairs: list[Pair] = []
        total = 0
        for number in numbers:
            key = self.key(number)
            size = self._next_size
            total += len(key) + size
            if pairs and total > TRANSACTION_BYTES:
                break
            self._next_size = self._value_bytes(random.random())
            noise = max(NOISE_BYTES_MIN, round(size * self._workload.compresses_to))
            pairs.append((key, random.randbytes(min(noise, size)).ljust(size, b".")))
        return tuple(pairs)

    def _lease(self, key: bytes) -> int:
        """Return the lease ID that a key always gets, or 0."""
        load = self._workload
        share = scatter(crc32(key)) / load.leased
        return 1 + int(share * load.leases) if share < 1 else 0


def overwrites(workload: Workload) -> Workload:
    """Return the load that overwrites a workload's data at random, in large batches."""
    data = {name: getattr(workload, name) for name in DATA_FIELDS}
    return Workload(mix={"put": 1}, batch=largest_batch(workload), **data)


def largest_batch(workload: Workload) -> int:
    """Return how many of the workload's keys fit into a transaction, on average."""
    fitting = int(TRANSACTION_BYTES // workload.pair_bytes)
    return max(1, min(BATCH_MAX, workload.keys, fitting))
