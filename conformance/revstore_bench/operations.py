"""Generates a workload's operations deterministically.

Keys are numbered in the order of their insertion, and deleted in that order too. With
``key_order = "random"``, both happen all over the key space. Each of a workload's
prefixes has its own keys, which begin with a letter of their own.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from random import Random
from string import ascii_lowercase
from zlib import crc32

import msgspec

from revstore.common.prefixes import prefix_end
from revstore_bench.popularity import make_ranks, scatter
from revstore_bench.spread import quantiles, smallest
from revstore_bench.workload import BATCH_MAX, BATCHED, DATA_FIELDS, WRITES, Workload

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
        self._leases = workload.leases
        self._seed = seed
        self._random = Random(seed)
        initials = ascii_lowercase if workload.prefixes else "/"
        self._key_sets = {
            ord(initial): _KeySet(load, initial.encode(), self._random)
            for initial, load in zip(initials, workload.key_sets, strict=False)
        }
        """By the first byte of their keys."""
        self._revoked = workload.leases
        """The highest lease ID that cannot be revoked; keys use the first ones."""
        self._granted = workload.leases

    def follow(self, earlier: Generator) -> None:
        """Go on with the keys and leases that another workload has left."""
        self._random.setstate(earlier._random.getstate())
        for initial, key_set in self._key_sets.items():
            key_set.follow(earlier._key_sets[initial])
        self._revoked = earlier._revoked
        self._granted = earlier._granted

    def fill(self) -> Iterator[tuple[Pair, ...]]:
        """Yield the initial pairs, one transaction at a time."""
        # With the operations' seed, they would write the same values again.
        random = Random(f"fill {self._seed}")
        for key_set in self._key_sets.values():
            yield from key_set.fill(random)

    def take(self, count: int) -> list[Operation]:
        """Return the next operations, to be run after all earlier ones have ended."""
        mix = {
            (key_set, kind): weight
            for key_set in self._key_sets.values()
            for kind, weight in key_set.mix.items()
        }
        drawn = self._random.choices(list(mix), list(mix.values()), k=count)
        revocable = self._granted
        writes = compacted = 0
        operations = []
        for key_set, kind in drawn:
            if kind == "compact":
                # Compacting again without new writes would be an error.
                kind = "get" if writes - compacted < 4 else kind
                compacted = writes if kind == "compact" else compacted
            elif kind == "revoke" and self._revoked == revocable:
                # A server may run it before a grant among these operations.
                kind = "grant"
            operations.append(self._make(key_set, kind, writes))
            writes += kind in WRITES
        return operations

    def write(self, pairs: tuple[Pair, ...]) -> Operation:
        """Return the operation that writes some of the initial pairs."""
        first_key, _ = pairs[0]
        key_set = self._key_sets[first_key[0]]
        return key_set.stored.write(pairs)

    def key(self, number: int) -> bytes:
        """Return a key of the first prefix."""
        return next(iter(self._key_sets.values())).key(number)

    def _make(self, key_set: _KeySet, kind: str, writes: int) -> Operation:
        match kind:
            case "renew":
                return Operation(kind, number=self._random.randint(1, self._leases))
            case "grant":
                self._granted += 1
                return Operation(kind, number=self._granted)
            case "revoke":
                self._revoked += 1
                return Operation(kind, number=self._revoked)
            case "compact":
                return Operation(kind, number=writes)
            case _:
                return key_set.make(kind)


class _Values:
    """Makes the values of one workload, and attaches their keys to its leases."""

    def __init__(self, workload: Workload, random: Random) -> None:
        self._workload = workload
        self._sizes = quantiles(workload.value_bytes)
        self._next_size = self._sizes(random.random())
        """Drawn ahead, so that a large value that did not fit is not lost."""

    def pairs(self, keys: Iterable[bytes], random: Random) -> tuple[Pair, ...]:
        """Return new values for as many of the keys as fit into a transaction."""
        pairs: list[Pair] = []
        total = 0
        for key in keys:
            size = self._next_size
            total += len(key) + size
            if pairs and total > TRANSACTION_BYTES:
                break
            self._next_size = self._sizes(random.random())
            noise = max(NOISE_BYTES_MIN, round(size * self._workload.compresses_to))
            pairs.append((key, random.randbytes(min(noise, size)).ljust(size, b".")))
        return tuple(pairs)

    def write(
        self, pairs: tuple[Pair, ...], kind: str = "put", reads: tuple[bytes, ...] = ()
    ) -> Operation:
        """Return the operation that writes these pairs, each with its lease."""
        leases = [self._lease(key) for key, _ in pairs] if self._workload.leased else []
        return Operation(kind, b"", pairs, targets=reads, leases=tuple(leases))

    def _lease(self, key: bytes) -> int:
        """Return the lease ID that a key always gets, or 0."""
        load = self._workload
        share = scatter(crc32(key)) / load.leased
        return 1 + int(share * load.leases) if share < 1 else 0


class _Popularity:
    """Chooses among live keys, as one workload's ``choice`` says."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._rank = make_ranks(workload)

    def choose(self, first: int, live: int, random: Random) -> int:
        """Return the number of one of the ``live`` keys that begin with ``first``."""
        load = self._workload
        if load.choice == "uniform":
            return first + int(random.random() * live)
        rank = self._rank(random)
        if load.choice == "latest":
            return first + live - 1 - rank % live
        # A key keeps its rank until it is deleted, and then a newer key inherits it.
        return first + (rank - first) % load.keys % live


class _KeySet:
    """The keys of one prefix, and the calls that use them."""

    def __init__(self, workload: Workload, initial: bytes, random: Random) -> None:
        self.mix = workload.mix
        self._workload = workload
        self._random = random
        self._format = b"%s%%0%dd" % (initial, smallest(workload.key_bytes) - 1)
        self._end = b"\0" if initial == b"/" else prefix_end(initial)
        self._key_bytes = quantiles(workload.key_bytes)
        self.stored = self._written = _Values(workload, random)
        if workload.written:
            self._written = _Values(workload.for_writes, random)
        self._for_reads = _Popularity(workload)
        self._for_writes = _Popularity(workload.for_writes)
        self._rows = quantiles(workload.rows)
        self._batches = {kind: quantiles(workload.batch_of(kind)) for kind in BATCHED}
        self._reads = quantiles(workload.reads)
        self._is_resizing = not RESIZING.isdisjoint(workload.mix)
        self._first = 0
        self._next = workload.keys

    def follow(self, earlier: _KeySet) -> None:
        self._first = earlier._first
        self._next = earlier._next

    def fill(self, random: Random) -> Iterator[tuple[Pair, ...]]:
        first = 0
        while first < self._workload.keys:
            last = min(first + BATCH_MAX, self._workload.keys)
            pairs = self.stored.pairs(map(self.key, range(first, last)), random)
            first += len(pairs)
            yield pairs

    def key(self, number: int) -> bytes:
        load = self._workload
        position = number * STRIDE % POSITIONS if load.key_order == "random" else number
        key = self._format % position
        if isinstance(load.key_bytes, int):
            return key
        return key.ljust(self._key_bytes(scatter(number)), b".")

    def make(self, kind: str) -> Operation:
        match kind:
            case "get":
                return self._get()
            case "range" | "count":
                return self._range(kind)
            case "put":
                return self._written.write(self._overwrites(kind))
            case "insert":
                return self._insert(self._batch(kind))
            case "update":
                number = self._choose_settled(self._for_writes)
                pairs = self._pairs([number])
                return self._written.write(pairs, kind, (self.key(number),))
            case "txn":
                reads = range(self._reads(self._random.random()))
                numbers = [self._choose_settled(self._for_reads) for _ in reads]
                keys = tuple(map(self.key, numbers))
                return self._written.write(self._overwrites(kind), kind, keys)
            case _:
                return self._remove(kind)

    def _batch(self, kind: str) -> int:
        return self._batches[kind](self._random.random())

    def _choose(self, popularity: _Popularity) -> int:
        """Return the number of a live key."""
        return popularity.choose(self._first, self._next - self._first, self._random)

    def _choose_settled(self, popularity: _Popularity) -> int:
        """Return the number of a key that exists even if a server reorders the calls."""
        number = self._choose(popularity)
        margin = (self._next - self._first) // 10 if self._is_resizing else 0
        low = self._first + margin
        return low + (number - low) % (self._next - margin - low)

    def _get(self) -> Operation:
        key = self.key(self._choose(self._for_reads))
        if self._random.random() < self._workload.misses:
            key = key[:-1] + b"x"  # Among the live keys, none of which ends like that.
        return Operation("get", key)

    def _range(self, kind: str) -> Operation:
        """Return a range that has enough keys to fill its response."""
        load = self._workload
        number = self._choose(self._for_reads)
        rows = self._rows(self._random.random())
        live = self._next - self._first
        scale = max(0.0, 1 - rows / live)
        width = load.range_keys and max(load.range_keys, rows)
        if load.key_order == "time":
            start = self._first + int((number - self._first) * scale)
        else:
            start = int(number * STRIDE % POSITIONS * scale)
            width = min(width * POSITIONS // live, POSITIONS)
        end = self._format % (start + width) if width else self._end
        return Operation(kind, self._format % start, number=rows, end=end)

    def _overwrites(self, kind: str) -> tuple[Pair, ...]:
        draws = range(self._batch(kind))
        # A transaction cannot write a key twice.
        return self._pairs(dict.fromkeys(self._choose(self._for_writes) for _ in draws))

    def _insert(self, count: int) -> Operation:
        pairs = self._pairs(range(self._next, self._next + count))
        self._next += len(pairs)
        return self._written.write(pairs)

    def _remove(self, kind: str) -> Operation:
        count = 1 if kind == "take" else self._batch(kind)
        # An emptied store would no longer be the one that the workload describes.
        if self._next - self._first - count < self._workload.keys / 2:
            return self._insert(count)
        keys = tuple(map(self.key, range(self._first, self._first + count)))
        self._first += count
        return Operation(kind, keys[0], targets=keys)

    def _pairs(self, numbers: Iterable[int]) -> tuple[Pair, ...]:
        return self._written.pairs(map(self.key, numbers), self._random)


def overwrites(workload: Workload) -> Workload:
    """Return the load that overwrites a workload's data at random, in large batches."""
    data = {name: getattr(workload, name) for name in DATA_FIELDS}
    load = Workload(mix={"put": 1}, batch=largest_batch(workload), **data)
    if not workload.prefixes:
        return load
    # Each key is as likely to be written as any other.
    prefixes = [
        overwrites(each).with_mix({"put": each.keys / largest_batch(each)})
        for each in workload.prefixes
    ]
    return load.with_prefixes(prefixes)


def largest_batch(workload: Workload) -> int:
    """Return how many of the workload's keys fit into a transaction, on average."""
    fitting = int(TRANSACTION_BYTES // workload.pair_bytes)
    return max(1, min(BATCH_MAX, workload.keys, fitting))
