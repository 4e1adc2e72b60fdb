"""The write-ahead log contract.

The log stores the consensus hard state and entries. The whole store's durability rests
on it: anything it reports as durable must never be lost. ``record_log.RecordLog``
implements this contract on a few calls to a library.

The *tail* is everything written after the last sync that the log has recorded. A power
failure may keep any subset of the tail's sectors, so intact records may follow a torn
one. A log records a sync by storing the durable position in a later record. A corrupt
final record may be treated as torn unless it is known to have been synced.

W-01  The hard state and entries in one ``append`` become durable atomically, whatever
      their size.
W-02  Appends become durable in order, and their callbacks run once each, in that order
      and one at a time, even for an empty append. ``sync`` and ``close`` return only
      after all earlier callbacks have, on whichever thread. Without ``threaded``,
      callbacks run on the thread that calls the log.
W-03  An entry is readable when ``append`` returns, and durable when its callback is
      called with None. So is a term or a vote without entries; only a change of nothing
      but the commit index may wait for a later sync. A marker is durable when
      ``save_snapshot`` returns. A threaded log needs no call of ``sync``, and other
      threads may read and sync during appends.
W-04  Appending at an existing index replaces that entry and all later ones, also after
      reopening. ``read`` and ``term`` never return a replaced entry.
W-05  Indexes have no gaps: an append's entries are consecutive, and start within the
      log or one past its last index. Any other append raises InvariantViolation and has
      no effect.
W-06  A crash keeps a prefix of the appends that were not yet durable, and a torn tail
      is truncated on open. The log then opens and accepts appends, even if the crash
      interrupted its creation or a purge. Everything that ``recovery`` returns is
      durable, even if a killed process wrote it without syncing.
W-07  Corruption before the tail raises CorruptionError, and nothing is truncated. Every
      open finds a damaged entry, and has the word "offset" in its message, with the
      place if that is known. It changes no file, except the descriptor's
      ``rewritten_files`` that have no entries. Damaged metadata, a run of zeros in an
      entry, and damage after opening never yield wrong or fewer entries.
W-08  After a failed write or sync, including one in ``save_snapshot`` or ``purge_to``,
      the log rejects all changes. Each pending callback gets a StorageError once, and
      the failed call or the next ``sync`` raises one. From then on ``append``,
      ``append_here``, ``sync``, ``save_snapshot`` and ``purge_to`` raise PoisonedError,
      before they check their arguments and even if they have nothing to do. The first
      ``close`` releases the log and raises StorageError; a second one returns. A failed
      fsync is never retried. Reads need not fail; ``first_index`` and ``last_index``
      never do, and still span the durable entries, which the next open finds.
W-09  ``purge_to(i)`` frees entries <= i, though it may wait until it can free a whole
      file. It never frees later entries, the hard state or the marker, and raises
      InvariantViolation if i is past the marker. With the plugin's ``small_options``,
      purging 60 kB raises ``first_index``, also for later opens, and the files of a log
      that is purged as it grows level off within 10 MB of appends. A marker past the
      last entry, or with another term than its entry, drops all entries, and the log
      resumes after it; an older marker is ignored. ``term`` knows the marker's index,
      and returns a term or None during a purge.
W-10  The ``metadata`` passed at creation is returned unchanged on every open, even if
      it is empty or nothing was appended.
W-11  Opening a log that is open elsewhere, in this process or another, raises
      LockedError.
W-12  Memory usage does not grow with the length of the log. With the plugin's
      ``small_options``, a log of over 500 kB keeps less than 5% of the further data
      that it appends, recovers or reads, and less than 8 bytes for a purged entry.
W-13  ``append_here`` behaves like ``append``, but may sync the batch and run the
      callback on the calling thread before it returns. The two may be mixed.
W-14  Closing a log frees its lock, descriptors and threads, and so does an open that
      fails on a locked or damaged log. A repeated ``close`` affects no other file or
      log.
W-15  Every call returns.
W-16  ``read`` returns each entry's index, term, type and data exactly as appended.
      Numbers have 64 bits, an entry up to 40 MiB, and an append up to 50,000 entries.
      With a size limit, it returns consecutive entries, at least one and as many as
      fit, and only the last may exceed the limit. A range that is reversed or extends
      outside the log raises UsageError; an empty one yields no entries.
W-17  The log works in a real member: puts, a watch, lease expiry, and a restart after a
      kill.
W-18  If a read from the disk fails, the call raises StorageError or still returns the
      correct result, and the next open finds all that was durable. The failure never
      looks like a torn tail or the end of the log. A file that cannot be opened is
      never taken for a missing one.
W-19  Work and memory follow the request, not the length of the log: only opening,
      purging and a long read may visit all entries. Opening and purging never hold them
      all in memory. At most 100 files are open.
W-20  In a log that is purged as it grows, repeating any call does not keep adding
      memory, disk space, files, descriptors or threads. That includes rejected calls,
      reopening, and reads from new threads.
W-21  Payloads and metadata are opaque, even if they contain the log's own records. The
      directory may have any path, and the log changes nothing outside it.
W-22  If a file is deleted, cut short or zeroed, the log never passes for a shorter or
      new one. On every attempt, opening fails, reading raises StorageError, or all that
      was durable is found. Only the final append before a kill may be taken for a torn
      one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence

import msgspec

from revstore.common.histogram import DISK_BOUNDS_S, Histogram
from revstore.errors import StorageError
from revstore.types import Entry, HardState, SnapshotMeta

OnDurable = Callable[[StorageError | None], None]
"""Called with None once an append is durable, or with the error if it failed.

It runs on whichever thread did the sync, and must not block or call back into the log.
"""


class WalCapabilities(msgspec.Struct, frozen=True):
    """A write-ahead log's guarantees."""

    persistent: bool
    """True if entries survive closing and reopening."""


class WalRecovery(msgspec.Struct, frozen=True):
    """The state recovered when the log was opened."""

    metadata: bytes
    hard_state: HardState
    snapshot: SnapshotMeta
    """The latest snapshot marker; index 0 if there is none."""
    first_index: int
    """Index of the first retained entry; ``last_index + 1`` if there is none."""
    last_index: int
    truncated_bytes: int = 0
    """Size of the torn tail that was truncated."""


class WalStats(msgspec.Struct, frozen=True):
    """Statistics since the log was opened, and its use of the disk."""

    syncs: Histogram = msgspec.field(default_factory=lambda: Histogram(DISK_BOUNDS_S))
    """Sync durations in seconds."""
    writes: Histogram = msgspec.field(default_factory=lambda: Histogram(DISK_BOUNDS_S))
    """The seconds that each synced batch took to write, apart from its sync."""
    segment_bytes: int = 0
    """The step by which the log takes disk space; 0 if it grows with each entry."""
    spare_bytes: int = 0
    """The space that the log has taken, and not yet filled."""


class Wal(ABC):
    """An open log.

    Callers serialize ``append``, ``save_snapshot``, ``purge_to`` and ``close``. Any
    number of threads may call ``sync`` concurrently, except during ``close``. Any
    thread may call ``read``, ``term``, ``first_index`` and ``last_index``.

    With ``threaded=True``, the log syncs on its own thread. Otherwise, appends become
    durable only in ``sync``.
    """

    capabilities: WalCapabilities

    @abstractmethod
    def recovery(self) -> WalRecovery:
        """Return the state recovered on open. Raises: nothing."""

    def stats(self) -> WalStats:
        """Return statistics, which are empty by default. Raises: nothing."""
        return WalStats()

    @abstractmethod
    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        """Add a hard state and entries (W-01 to W-05).

        Raises:
            PoisonedError: an earlier write failed (W-08).
            InvariantViolation: the entries would leave a gap (W-05).
        """

    def append_here(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        """Append, writing on this thread instead of waking another (W-13).

        Meant for callers that would otherwise be idle. Raises: same as ``append``.
        """
        self.append(hard_state, entries, on_durable)

    @abstractmethod
    def sync(self) -> None:
        """Make all earlier appends durable before returning.

        Their callbacks have run by then; an unthreaded log runs them on this thread.

        Raises:
            StorageError: the write or sync failed (W-08).
        """

    @abstractmethod
    def save_snapshot(self, meta: SnapshotMeta) -> None:
        """Durably record that the state up to ``meta.index`` is safe elsewhere.

        If ``meta.index`` is past the last entry, or that entry has a different term,
        the log drops all entries and resumes after the marker. A marker older than the
        latest one is ignored.

        Raises:
            StorageError: the write or sync failed (W-08).
        """

    @abstractmethod
    def purge_to(self, index: int) -> None:
        """Free entries up to ``index`` if whole files can be removed (W-09).

        Raises:
            InvariantViolation: ``index`` is beyond the latest snapshot marker.
            StorageError: a file could not be removed.
        """

    @abstractmethod
    def first_index(self) -> int:
        """Return the index of the first retained entry. Raises: nothing."""

    @abstractmethod
    def last_index(self) -> int:
        """Return the index of the last entry, durable or not. Raises: nothing."""

    @abstractmethod
    def term(self, index: int) -> int | None:
        """Return the term of an entry or the snapshot marker, or None if unavailable.

        Raises:
            StorageError: the entry could not be read.
        """

    @abstractmethod
    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        """Return the entries with lo <= index < hi.

        A nonzero ``bytes_max`` stops the read once it is exceeded, but a non-empty
        range always yields at least one entry.

        Raises:
            UsageError: the range extends outside the log.
            CorruptionError: the data on disk fails its checksum.
        """

    @abstractmethod
    def close(self) -> None:
        """Make all appends durable and close the files. Idempotent.

        Raises:
            StorageError: the final sync failed, or an earlier write did (W-08).
        """
