"""The backend contract: the ordered key-value engine underneath the MVCC store.

B-01  A write batch is atomic across keyspaces: a crash keeps all of it or none of it.
B-02  Within each keyspace, a batch applies range deletes first, then deletes, then
      puts in order. The last put to a key wins.
B-03  Keys sort as unsigned bytes. Every backend accepts keys of 0 to 5 MiB
      (``KEY_BYTES_MAX``) and values of 0 to 256 MiB (``VALUE_BYTES_MAX``), whatever the
      engine's own limits, because a cluster may mix backends. The empty key is valid.
B-04  ``scan`` yields the keys with lo <= key < hi, in forward or reverse order. If hi
      is None there is no upper bound; if lo >= hi the range is empty. The other
      range reads and ``get_neighbors`` agree with ``scan``.
B-05  A snapshot is a point-in-time view of all keyspaces and never sees later writes.
B-06  Once a SYNC ``write`` or a ``sync`` returns, the data survives power loss.
B-07  With ORDERED durability, a crash keeps a prefix of the batches and never corrupts
      the store.
B-08  Returned values are independent ``bytes`` objects that outlive the snapshot, the
      batch and the backend.
B-09  ``close`` is idempotent and closes any open snapshots. After it, every other
      method raises StorageError. A repeated ``close``, of a snapshot too, affects no
      other snapshot, file or instance.
B-10  Opening a store that another process or instance has open raises LockedError.
B-11  After a failed write, the backend raises PoisonedError until it is reopened.
B-12  A batch's puts may be in any order, and may sort anywhere among the existing keys.
B-13  Using a backend in a forked child raises StorageError.
B-14  The engine grows automatically, without a configured size.
B-15  A snapshot may be closed while another thread is reading it. A ``get`` in progress
      completes normally, and later ones raise StorageError.
B-16  ``get_many`` returns one value per requested key, in order, including duplicates.
B-17  Calls may come from any thread, not just the one that opened the backend or
      snapshot. Readers run concurrently with a single writer.
B-18  Closing a snapshot or backend frees its descriptors, threads and temporary files.
      So does an open that raises LockedError.
B-19  Every call returns.
B-20  A checkpoint is an atomically written point-in-time copy that opens as a backend.
      Without the capability, ``checkpoint`` raises UsageError.
B-21  ``compact`` never changes the data, and ``verify`` finds no problems in a healthy
      store. Without the capability, ``verify`` raises UsageError. After a failed or
      killed compaction, the data is unchanged, and reads work or raise PoisonedError.
B-22  The backend works in a real member: puts, a watch, lease expiry and a restart.
B-23  If a read from the disk fails, the call raises StorageError or still returns the
      correct result. The failure never looks like a missing key or the end of a range.
      A file that cannot be opened is never taken for a missing one.
B-24  With ``checksums``, opening or reading damaged files raises CorruptionError or
      still returns the correct result.
B-25  ``set_quota`` never makes a write fail, and lets the engine close only snapshots
      that called ``allow_cutoff``. Their reads then raise StorageError.
B-26  Any mix of the sizes in B-03 can be put and deleted, in any order. A backend never
      refuses a batch because of the sizes of neighboring rows.
B-27  ``lend_rows`` either returns None, or lends exactly the rows that ``scan`` and
      ``get_neighbors`` would return.
B-28  ``prepare_writes`` changes neither the contents nor any open snapshot.
B-29  ``write_sorted`` has the same effect as a ``write`` that puts the same rows.
B-30  Work and memory follow the request, not the size of the store: a snapshot, a get,
      a short or abandoned scan, a small write and ``stats`` never visit all rows. A
      persistent backend never holds all its data in memory.
B-31  While the live data stays the same size, repeating any call does not keep adding
      memory, disk space, files, descriptors or threads. Only with ``defers_deletes``, or
      without ``reuses_space``, may disk space wait for ``compact``.
B-32  ``stats`` and the capabilities about space are true. The size that the quota counts
      falls after deletes: at once with ``reuses_space`` and no ``defers_deletes``, and
      otherwise after ``compact``. With the ``compact`` capability, the files shrink too.
B-33  Keys and values are opaque: no content is reserved, converted or normalized. The
      directory may have any path. Keyspace names are lowercase identifiers in any order,
      and a later open may add some.
B-34  If a file is deleted, cut short or zeroed, the store never passes for a smaller or
      older one. On every attempt, opening or reading fails, or finds all the rows that
      were durable. This holds after a kill as well as after ``close``.
B-35  ``lend_trees`` either returns None, or lends trees in which every search declines,
      or finds exactly what ``get_many`` and ``lend_rows`` must return.
B-36  An engine's multi-get (``EngineView.get_many``) agrees with its ``get``, for any
      number and mix of keys.
B-37  A row limit (``EngineView.iterate_limited``) removes only the rows that follow the
      first ``limit``, in either direction.
B-38  An engine's keys and counts (``EngineView.iterate_keys`` and ``count_some``) agree
      with its rows at any limit. The steps of a count neither skip nor repeat a key.
B-39  ``previously_counted_bytes`` is None for a store that this version has written.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterator, Sequence
from enum import IntEnum
from pathlib import Path
from struct import Struct
from typing import Protocol, TypeVar

import msgspec

from revstore.common.closing import Closing
from revstore.errors import UsageError

KEY_BYTES_MAX = 5 << 20
"""The longest key that every backend must accept (B-03)."""

VALUE_BYTES_MAX = 256 << 20
"""The largest value that every backend must accept (B-03)."""

Pair = tuple[bytes, bytes]
T = TypeVar("T")

PLACE = Struct("<4Q")
"""The place of a lent row: its key's offset and size, then its value's (B-27)."""

_COUNT_STEP = 4096
_COUNT_CHUNK = 64
_COUNT_BYTES = 1 << 20
_KEYS_CHUNK = 128


class Durability(IntEnum):
    """Durability levels, weakest first."""

    VOLATILE = 0
    """No guarantees; for benchmarks and the memory backend."""
    ORDERED = 1
    """A crash may lose only the most recent batches (B-07)."""
    SYNC = 2
    """The write survives power loss (B-06)."""


class BackendCapabilities(msgspec.Struct, frozen=True):
    """A backend's guarantees, used by both core and the conformance suite."""

    durability_max: Durability
    """The strongest level that the engine supports."""
    persistent: bool
    """True if the data survives closing and reopening."""
    flush_bytes: int = 8 << 20
    """Preferred batch size. Larger batches cost less per row but use more memory."""
    checkpoint: bool = False
    """True if ``checkpoint`` is supported."""
    verify: bool = False
    """True if ``verify`` is supported."""
    compact: bool = False
    """True if ``compact`` returns space to the file system."""
    reuses_space: bool = False
    """True if freed space is reused, so quotas count at most the used bytes."""
    checksums: bool = False
    """True if the engine verifies all that it reads, including its own index, and raises
    CorruptionError for damage. Otherwise the store adds a checksum to each row."""
    defers_deletes: bool = False
    """True if deleted rows count as used bytes until the engine merges its files. A
    physical compaction then calls ``compact`` if the space matters."""


class BackendStats(msgspec.Struct, frozen=True):
    """Storage sizes and engine-specific statistics."""

    size_bytes: int
    """Bytes that the engine occupies on disk (in memory for a volatile one)."""
    size_in_use_bytes: int
    """The part of ``size_bytes`` that holds live data."""
    engine: dict[str, int | float | str] = {}
    """Figures for operators. revstore's decisions never depend on them."""
    previously_counted_bytes: int | None = None
    """The used bytes by the measure of the plugin's earlier version that wrote the store,
    if that counted less. A store that only the new measure puts over its quota then keeps
    accepting writes. Report it until ``prepare_writes`` (B-39)."""
    kept_free_bytes: int = 0
    """The free part of ``size_bytes`` that the engine needs for its current load. The store
    does not shrink the files by itself to get that back."""


class KeyspaceBatch:
    """A batch's changes to one keyspace; B-02 defines their order."""

    __slots__ = ("delete_ranges", "deletes", "puts")

    def __init__(self) -> None:
        self.puts: list[Pair] = []
        self.deletes: list[bytes] = []
        self.delete_ranges: list[tuple[bytes, bytes | None]] = []

    def read_puts(self) -> Sequence[Pair]:
        """Return ``puts`` for reading only, perhaps without building the whole list."""
        return self.puts


class WriteBatch:
    """Changes to several keyspaces that take effect together."""

    __slots__ = ("keyspaces",)

    def __init__(self) -> None:
        self.keyspaces: dict[str, KeyspaceBatch] = {}

    def keyspace(self, name: str) -> KeyspaceBatch:
        """Return the changes for a keyspace, creating them on first use."""
        changes = self.keyspaces.get(name)
        if changes is None:
            changes = self.keyspaces[name] = KeyspaceBatch()
        return changes

    def put(self, keyspace: str, key: bytes, value: bytes) -> None:
        """Set a key."""
        self.keyspace(keyspace).puts.append((key, value))

    def delete(self, keyspace: str, key: bytes) -> None:
        """Remove a key; removing an absent key does nothing."""
        self.keyspace(keyspace).deletes.append(key)

    def delete_range(self, keyspace: str, lo: bytes, hi: bytes | None) -> None:
        """Remove all keys with lo <= key < hi (unbounded if hi is None)."""
        self.keyspace(keyspace).delete_ranges.append((lo, hi))


class SortedRows(Protocol):
    """A keyspace's rows with ascending keys, which become objects only on request."""

    keyspace: str
    key_bytes_min: int
    key_bytes_max: int
    size_bytes: int
    """The sum of all keys and values."""

    def pairs(self, prefix: bytes = b"") -> list[Pair]:
        """Return a new list of the rows, with ``prefix`` before each key."""


class Snapshot(Closing):
    """A consistent view of all keyspaces.

    It may be passed between threads, but only one may use it at a time. It must be
    closed, for example with ``with``; most engines' files grow while it is open.
    """

    @abstractmethod
    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist.

        Raises:
            StorageError: the snapshot or the backend is closed, or the engine failed.
        """

    @abstractmethod
    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the keys' values in request order, with None for missing keys.

        Raises: same as ``get``.
        """

    @abstractmethod
    def scan(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        reverse: bool = False,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[list[Pair]]:
        """Yield the pairs with lo <= key < hi, in lists of 1 to ``chunk`` (B-04).

        A nonzero ``limit`` caps the total number of pairs. The engine's cursor is
        released when the iterator is exhausted or closed. Raises: same as ``get``.
        """

    def scan_values(
        self,
        keyspace: str,
        lo: bytes,
        hi: bytes | None,
        *,
        limit: int = 0,
        chunk: int = 1000,
    ) -> Iterator[tuple[bytes, list[bytes]]]:
        """Like ``scan``, but yield only each chunk's last key and its values.

        Override this to avoid allocating a key and a pair for every row.
        Raises: same as ``get``.
        """
        for pairs in self.scan(keyspace, lo, hi, limit=limit, chunk=chunk):
            yield pairs[-1][0], [value for _, value in pairs]

    def scan_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> list[bytes]:
        """Return the first ``limit`` keys with lo <= key < hi.

        Override this if the engine can skip the values. Raises: same as ``get``.
        """
        chunks = self.scan(keyspace, lo, hi, limit=limit, chunk=_KEYS_CHUNK)
        return [key for pairs in chunks for key, _ in pairs]

    def get_neighbors(
        self, keyspace: str, key: bytes
    ) -> tuple[Pair | None, Pair | None]:
        """Return the last pair before a key and the first pair at or after it, if any.

        The store verifies every miss this way, unless the engine has ``checksums``.
        Override this if one seek can find both. Raises: same as ``get``.
        """
        before = list(self.scan(keyspace, b"", key, reverse=True, limit=1, chunk=1))
        after = list(self.scan(keyspace, key, None, limit=1, chunk=1))
        return before[0][0] if before else None, after[0][0] if after else None

    def lend_rows(
        self,
        keyspace: str,
        starts: list[bytes],
        hi: bytes | None,
        limit: int,
        use: Callable[[memoryview, list[bytes]], T],
    ) -> T | None:
        """Show rows where they lie in memory: return ``use(data, runs)`` (B-27).

        Override this if the engine's rows are in one buffer, such as a mapped file. It
        may return None at any time without calling ``use``; the store then scans.

        There is one run for each key in ``starts``: the joined ``PLACE`` records of
        consecutive rows in ``data``. It begins with the last row before that key, unless
        there is none or the key itself exists. Up to ``limit`` rows from the key on
        follow, ending early after the first at or beyond ``hi``. The empty key is never
        in ``starts`` or in a run. ``data`` need only stay valid until ``use`` returns.
        Return None if the row that should lie before a key does not, as after damage to
        an index: the store would take it for the first of the range.
        Raises: same as ``get``.
        """
        return None

    def lend_trees(
        self, keyspaces: Sequence[str], use: Callable[[memoryview, list[object]], T]
    ) -> T | None:
        """Let kernels search without the GIL: return ``use(data, trees)`` (B-35).

        Override this if C functions can find the engine's rows in one buffer. It may
        return None at any time without calling ``use``; the store then scans.

        There is one capsule for each keyspace; docs/reference/plugin-api.md has its
        layout. ``data`` and the capsules need only stay valid until ``use`` returns.
        A wrapper that changes keys or values must forward neither this nor ``lend_rows``.
        Raises: same as ``get``.
        """
        return None

    def count(self, keyspace: str, lo: bytes, hi: bytes | None) -> int:
        """Count the keys with lo <= key < hi. Raises: same as ``get``."""
        total = 0
        position: bytes | None = lo
        while position is not None:
            count, position = self.count_some(keyspace, position, hi, _COUNT_STEP)
            total += count
        return total

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None]:
        """Count part of a range; return the count and the key to resume from, if any.

        This may count more than ``limit`` keys, but must take no longer than reading
        that many. It may count fewer if they are large, but at least one.
        Override it if the engine can count without reading values.
        Raises: same as ``get``.
        """
        count = size = 0
        chunks = self.scan_values(keyspace, lo, hi, limit=limit, chunk=_COUNT_CHUNK)
        for last, values in chunks:
            count += len(values)
            size += sum(map(len, values))
            if count >= limit or size >= _COUNT_BYTES:
                return count, last + b"\0"
        return count, None

    def allow_cutoff(self) -> None:
        """Let the engine close this view if it makes the files outgrow the quota.

        Used for readers whose pace a client or peer controls. Raises: nothing.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the view. Idempotent. Raises: nothing."""


class Backend(ABC):
    """An open engine with a fixed set of keyspaces.

    Callers serialize ``write``, ``sync``, ``checkpoint``, ``close`` and ``compact``
    steps. ``snapshot``, ``stats`` and reads may run concurrently with them.
    Override ``batch_rows`` if the best batch size depends on the amount of data.
    """

    capabilities: BackendCapabilities

    @abstractmethod
    def write(self, batch: WriteBatch, durability: Durability) -> None:
        """Apply a batch atomically (B-01, B-02) at the given durability.

        Raises:
            UsageError: unknown keyspace, oversized key or value, or a level above
                ``capabilities.durability_max``; nothing was changed.
            StorageError: the engine failed; the backend is poisoned (B-11).
        """

    def write_sorted(self, parts: Sequence[SortedRows], durability: Durability) -> None:
        """Put the rows of a restore or a snapshot, as one batch (B-29).

        They usually follow their keyspace's last key. Override this if the engine can
        append one part at a time, while it is in the processor's cache.
        Raises: same as ``write``.
        """
        batch = WriteBatch()
        for part in parts:
            batch.keyspace(part.keyspace).puts.extend(part.pairs())
        self.write(batch, durability)

    @abstractmethod
    def sync(self) -> None:
        """Make every earlier write durable (B-06); a no-op on a volatile engine.

        Raises:
            StorageError: the engine failed; the backend is poisoned (B-11).
        """

    @abstractmethod
    def snapshot(self) -> Snapshot:
        """Return a consistent view of everything written so far (B-05).

        Raises:
            StorageError: closed, poisoned by corruption, or the engine failed.
        """

    @abstractmethod
    def stats(self) -> BackendStats:
        """Return statistics; must be cheap enough to call every second.

        Raises:
            StorageError: closed, or the engine failed.
        """

    def batch_rows(self, keyspace: str) -> int:
        """Suggest how many random rows of a keyspace the next batch should change.

        The store flushes at this count or at ``capabilities.flush_bytes``, whichever
        comes first. Raises: same as ``stats``.
        """
        return 20_000

    def prepare_writes(self) -> None:  # noqa: B027 - optional
        """Do slow work that would delay the first write, such as converting old files.

        A member calls this as it starts; tools that only read do not. ``write`` must
        also work without it. See B-28. Raises: same as ``sync``.
        """

    def set_quota(self, size_bytes: int) -> None:  # noqa: B027 - optional
        """Announce the store's quota, which the caller enforces.

        An engine may size its buffers by it. See also ``Snapshot.allow_cutoff``.
        Raises: same as ``stats``.
        """

    def checkpoint(self, path: Path) -> None:
        """Write a copy of the current data that can be opened as a backend.

        Optional, and revstore does not call it: backups are read through a snapshot.

        Raises:
            UsageError: ``capabilities.checkpoint`` is False, or ``path`` exists.
            StorageError: the copy failed; nothing is left at ``path``.
        """
        raise UsageError("this backend does not support checkpoint")

    @abstractmethod
    def compact(self) -> Generator[None, None, None]:
        """Incrementally return free space to the file system, if the engine can.

        Each ``next`` does a bounded amount of work. Reads continue throughout, and
        writes are allowed between steps. Closing the generator abandons the work.

        Raises:
            StorageError: a step failed or ran out of space; the data is unchanged.
        """

    @abstractmethod
    def verify(self) -> list[str]:
        """Check the engine's integrity and return one line per problem.

        Raises:
            UsageError: ``capabilities.verify`` is False.
            StorageError: the check itself could not run.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the engine after making earlier writes durable (B-09).

        Raises:
            StorageError: the final sync failed.
        """
