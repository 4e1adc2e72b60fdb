"""The contract between a member and a listener, which follows its committed entries.

An entry's data is etcd's ``InternalRaftRequest``. Entries are requests, not outcomes:
a transaction whose comparison failed is in the log too. A listener that wants the
outcomes subclasses ``changes.ChangeListener``, to which F-03 to F-07 apply.

F-01  The factory only checks its values, because it also runs to check a configuration.
      It creates no file and starts no thread.
F-02  The listener works in a real member, and across a restart. The methods that run on
      the member's thread raise nothing, and ``close`` ends the listener's threads.
F-03  ``resume`` returns None at first, and then the cursor of the last call that took
      effect, unchanged. So does another instance with the same values.
F-04  ``on_changes`` stores each change once and in order, together with the cursor. An
      exception or a kill keeps all of the call or none of it.
F-05  ``start_over`` replaces all keys, together with the cursor, and is as atomic. Keys
      that the state lacks are gone, and the following revisions may repeat earlier ones.
F-06  Keys and values are any bytes, and an empty value is no deletion. Revisions have 63
      bits and may jump. One revision may have any number of changes, even of one key.
F-07  With ``only_on_leader``, a call whose ``previous`` is not the stored cursor raises
      an exception and stores nothing. A former leader may still be in such a call.
F-08  Every call returns.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from revstore.errors import StorageError
from revstore.interfaces.recoveries import Recoveries
from revstore.types import Entry

DEFAULT_TOKEN = "etcd-cluster"
DEFAULT_PEER_URL = "http://localhost:2380"


class Deployment(msgspec.Struct, frozen=True):
    """The installation that a member runs in, which outlives the members' disks."""

    token: str = DEFAULT_TOKEN
    """``--initial-cluster-token``, which identifies it."""
    peer_urls: tuple[str, ...] = ()
    """The URLs of all members that the flags name."""
    client_urls: tuple[str, ...] = ()
    """This member's own."""


class LogPosition(msgspec.Struct, frozen=True):
    """An applied entry, and the store's revision after it."""

    index: int
    term: int
    revision: int


class CommittedBatch(msgspec.Struct, frozen=True):
    """Consecutive entries that the member has applied."""

    entries: Sequence[Entry]
    """They follow the previous batch, unless a snapshot has replaced some entries."""
    times_us: Sequence[int]
    """The Unix time at which this member learned that each entry was committed."""
    end: LogPosition
    late_count: int = 0
    """This many of the first entries may have been acknowledged before their time,
    because another leader or an earlier process committed them."""


class StateHashes(msgspec.Struct, frozen=True):
    """Checksums that are equal for equal states, on any backend."""

    revision: int
    kv: int
    """etcd's HashKV."""
    system: int
    """A checksum of the leases, users and roles."""


class BackupStream(ABC):
    """A backup in etcd's snapshot format. Use it from one thread at a time."""

    position: LogPosition
    hashes: StateHashes | None = None
    """Set before ``read`` returns None."""

    @abstractmethod
    def read(self) -> bytes | None:
        """Return the next chunk, which may be empty, or None at the end.

        Raises:
            StorageError: the data is damaged, or the view was held for too long.
            Unavailable: the member has closed.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the read view. Idempotent. Raises: nothing."""


class Feed(ABC):
    """A listener's access to its member. Thread-safe."""

    start: LogPosition
    """The state at startup. Later entries are delivered again after a crash."""
    has_local_log: bool
    """False if ``recent`` never has entries, because the log is external."""
    is_new: bool = False
    """True if ``start`` is the state in which the store was created or restored."""
    is_forced: bool = False
    """True if the operator has just chosen this data; a leftover flag does not count."""
    is_joining: bool = False
    """True if the member has started without a log, and gets its data from its peers."""
    directory: Path | None = None
    """A place for a listener's small files, which stay with the member's data."""
    deployment: Deployment = Deployment()
    """It comes from the flags, so a copy of the data can have another."""

    @abstractmethod
    def is_leader(self) -> bool:
        """Return whether this member leads, or led when it stopped. Raises: nothing."""

    @abstractmethod
    def is_damaged(self) -> bool:
        """Return whether this member's data cannot be trusted. Raises: nothing."""

    @abstractmethod
    def store_ids(self) -> frozenset[int]:
        """Return random IDs, of which the members of one cluster share at least one.

        Unlike the cluster ID, they differ after a restore, and between clusters with
        the same flags. Raises: nothing.
        """

    def has_peers(self) -> bool:
        """Return whether the cluster has other members, even learners. Raises: nothing.

        The result is at least as new as the entries that were delivered.
        """
        return len(self.store_ids()) > 1

    def has_moved(self) -> bool:
        """Return whether the data lists this member at other peer URLs. Raises: nothing.

        That is usually a sign of a copied disk.
        """
        return False

    def listed_urls(self) -> frozenset[str]:
        """Return the peer URLs of all members, as the data lists them. Raises: nothing."""
        return frozenset(self.deployment.peer_urls)

    def has_etcd_rules(self) -> bool:
        """Return whether etcd's apply rules hold, not the legacy ones. Raises: nothing.

        The result is at least as new as the entries that were delivered.
        """
        return False

    def recoveries(self) -> Recoveries:
        """Return the store's record of restores and forced recoveries. Raises: nothing.

        The result is at least as new as the entries that were delivered.
        """
        return Recoveries()

    def is_outvoted(self) -> bool:
        """Return whether a majority has other data, although it has the same entries."""
        return False

    def stop(self, reason: str) -> None:  # noqa: B027 - optional
        """Stop the member with a ConfigError, and keep its data. Raises: nothing."""

    @abstractmethod
    def recent(self, bytes_max: int) -> Sequence[Entry]:
        """Return the retained entries up to ``start``; only in ``Listener.start``.

        Raises:
            StorageError: the log cannot be read.
        """

    @abstractmethod
    def open_backup(self) -> BackupStream:
        """Open a backup; call it in ``Listener.start`` or on the listener's thread.

        The entries up to its position have been delivered.

        Raises:
            Unavailable: the member has failed or closed.
        """

    @abstractmethod
    def catch_up(self) -> None:
        """Wait until all committed entries are delivered; only on the listener's thread.

        Raises:
            Unavailable: there is no quorum, or the member has failed or closed.
        """


class Measurement(msgspec.Struct, frozen=True):
    """A Prometheus gauge, or a counter if the name ends in ``_total``."""

    name: str
    description: str
    value: float


class Listener(ABC):
    """Follows one member. Its methods run on the member's thread and must not block."""

    ready_timeout_s = 5.0
    drain_timeout_s = 5.0

    def start(self, feed: Feed) -> None:  # noqa: B027 - optional
        """Called once, before the first batch."""

    def is_ready(self) -> bool:
        """Polled before the member serves, for ``ready_timeout_s`` at most."""
        return True

    @abstractmethod
    def on_committed(self, batch: CommittedBatch) -> None:
        """Receive applied entries, on leaders and followers alike.

        Raises: nothing; an exception is logged, and the next batch is still delivered.
        """

    def needed_index(self) -> int | None:
        """Return the oldest entry that the log should retain for ``Feed.recent``.

        The listener must advance it, or the log fills the disk.
        """
        return None

    def metrics(self) -> Sequence[Measurement]:
        """Return the values for the ``/metrics`` page."""
        return ()

    def drain(self) -> bool:
        """Polled at shutdown until it returns True, for ``drain_timeout_s`` at most."""
        return True

    def close(self) -> None:  # noqa: B027 - optional
        """Called once, last. The feed and its backups no longer work."""


class Replayer(ABC):
    """A temporary store to which recorded entries are applied."""

    has_layers = False
    """True if the store that is being restored has layers, such as encryption. Write no
    values to files of your own then."""

    @abstractmethod
    def load(self, backup: Path) -> None:
        """Replace the state with a backup file's.

        Raises:
            StorageError: the file is corrupt, or the disk failed.
        """

    def load_chunks(self, chunks: Iterable[bytes], file: Path) -> None:
        """Like ``load``, for a backup that is not a file yet. Raises: as ``load``.

        ``file`` is a free path in the scratch directory. Unlike a file that the caller
        writes, this one has the layers of the store that is being restored.
        """
        raise StorageError(f"{type(self).__name__} can only start from a backup")

    def clear(self) -> None:
        """Replace the state with an empty store's. Raises: StorageError."""
        raise StorageError(f"{type(self).__name__} can only start from a backup")

    def repeat_restore(self, revision: int) -> None:
        """Change the state as the restore did that gave a store this first revision.

        That drops NOSPACE alarms, and compacts the history if it raises the revision.
        Raises: StorageError.
        """
        raise StorageError(f"{type(self).__name__} can only start from a backup")

    @abstractmethod
    def apply(self, data: bytes) -> int:
        """Apply a normal entry's data; return the revision. Raises: StorageError."""

    @abstractmethod
    def hashes(self) -> StateHashes:
        """Return the checksums of the current state. Raises: StorageError."""


class History(ABC):
    """A past state of a store, given as a backup and the entries after it."""

    size_bytes = 0
    """An estimate of the sum that ``replay`` reports to ``progress``."""
    had_peers = False
    """True if the store was last known to have several members."""
    warnings: Sequence[str] = ()
    """Facts about the result that the user must not miss; set by ``replay``."""
    note = ""
    """A short text for the new store's listeners, as ``Restore.note``; set by ``replay``."""
    on_status: Callable[[str], None] | None = None
    """Set by a caller that can show why ``replay`` waits; "" ends that. Thread-safe."""

    @abstractmethod
    def replay(
        self, replayer: Replayer, scratch: Path, progress: Callable[[int], None]
    ) -> str:
        """Rebuild the state in ``replayer``, and return a description for the user.

        ``scratch`` is a private directory for temporary files.

        Raises:
            RevstoreError: the state cannot be rebuilt.
        """

    def on_restored(self, directory: Path) -> None:  # noqa: B027 - optional
        """Called with the new member's ``Feed.directory``, once it is complete."""
