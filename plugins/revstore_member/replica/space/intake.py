"""Keeps the leader's entries and snapshots from filling a follower's volumes.

The alarm cannot protect a follower that has been away: the writes that it lacks are
committed already. A failed write would stop it, so it takes only what fits, and stays
behind until it has room. To the leader, that looks like lost messages.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from math import ceil
from typing import BinaryIO

from revstore.common import logs
from revstore.errors import StorageError
from revstore.interfaces.consensus import Message, MessageType
from revstore_member.replica.damage.files import Files
from revstore_member.replica.member_state import ApplyProgress, ConsensusView
from revstore_member.replica.space.budget import FULL_BYTES, Budget
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.storage.snapshot_inbox import Inbox, Spool

LOG = logs.get(__name__)

UNAPPLIED_BYTES_MAX = 4 << 20
"""Inside the reserve, the log must not run further ahead, or it leaves no room to flush."""
VOTES_SHARE = 1 / 16
"""The end of the log's last segment is kept for votes."""
COMPRESSION_MAX = 256
"""A snapshot's rows are at most this many times its size."""
LOGGED_TYPES = MessageType.APP, MessageType.PROP
"""A leader logs the proposals that its followers forward."""
REMEDY = "free up space on this member's volume, or enlarge it"


class EntryIntake:
    """Drops other members' entries while the log has no room for them."""

    def __init__(
        self, reserve: Reserve, view: ConsensusView, progress: ApplyProgress
    ) -> None:
        self._reserve = reserve
        self._view = view
        self._progress = progress
        self._budget = reserve.budget
        self._admitted_bytes = 0
        """Since ``_budget`` was measured."""
        self._has_warned = False

    def admits(self, message: Message) -> bool:
        """Return whether consensus may see a message."""
        if message.type not in LOGGED_TYPES or not message.entries:
            return True
        if self._budget is not self._reserve.budget:
            self._budget = self._reserve.budget
            self._admitted_bytes = 0
        budget = self._budget
        is_in_reserve = self._reserve.room_bytes < budget.unflushed_bytes
        # Uncommitted entries stay unapplied until a later one commits or replaces them.
        is_applying = self._progress.applied < self._view.commit
        is_ahead = is_applying and budget.unapplied_bytes > UNAPPLIED_BYTES_MAX
        if message.type is MessageType.APP and is_in_reserve and is_ahead:
            return False
        size = self._admitted_bytes + sum(len(entry.data) for entry in message.entries)
        fits = size <= budget.log_capacity_bytes() - VOTES_SHARE * budget.segment_bytes
        if fits:
            self._admitted_bytes = size
        elif not self._has_warned:
            LOG.warn(f"the log has no room for more entries; {REMEDY}")
        self._has_warned = not fits
        return fits


class LimitedInbox:
    """An ``Inbox`` that rejects a snapshot which could not be installed.

    An install cannot be undone, and each start would repeat it, and fail again.
    """

    def __init__(self, inbox: Inbox, reserve: Reserve, files: Files | None) -> None:
        self._inbox = inbox
        self._reserve = reserve
        self._files = files

    def spool(self) -> Spool:
        return _LimitedSpool(self._inbox.spool(), self._reserve, self._deletable_bytes)

    def _deletable_bytes(self) -> int:
        """``prepare_install`` deletes the files that a repair has set aside."""
        return 0 if self._files is None else self._files.sizes().damaged

    def open(self) -> BinaryIO | None:
        return self._inbox.open()

    def prepare_install(self) -> None:
        self._inbox.prepare_install()

    def clear(self) -> None:
        self._inbox.clear()


class _LimitedSpool:
    def __init__(
        self, spool: Spool, reserve: Reserve, deletable_bytes: Callable[[], int]
    ) -> None:
        self._spool = spool
        self._reserve = reserve
        self._deletable_bytes = deletable_bytes
        self._size = 0

    def write(self, chunk: bytes, /) -> None:
        self._size += len(chunk)
        free = self._reserve.measure_budget().usage.backend_free_bytes
        if free < len(chunk) + FULL_BYTES:
            raise StorageError(f"the snapshot does not fit on the disk; {REMEDY}")
        self._spool.write(chunk)

    def finish(self) -> None:
        self._spool.finish()
        budget = self._reserve.measure_budget()
        # On most disks, any snapshot of this size fits, and need not be read.
        if budget.missing_for_refill(COMPRESSION_MAX * self._size):
            self._check_install(budget)

    def _check_install(self, budget: Budget) -> None:
        from revstore_member.state.snapshot.reader import SnapshotReader

        with self.open() as file, closing(SnapshotReader(file)) as reader:
            rows_bytes = sum(rows.size_bytes for _, rows in reader.batches())
        if budget.engine.defers_deletes:
            rows_bytes = min(rows_bytes, 2 * self._size)  # Such engines compress too.
        rows_bytes += reader.rows * self._reserve.row_growth_bytes
        missing = budget.missing_for_refill(rows_bytes) - self._deletable_bytes()
        if missing > 0:
            raise StorageError(
                f"installing the snapshot needs {ceil(missing / 2**20)} MiB more than "
                f"the disk has free; {REMEDY}"
            )

    def open(self) -> BinaryIO:
        return self._spool.open()

    def commit(self) -> None:
        self._spool.commit()

    def discard(self) -> None:
        self._spool.discard()
