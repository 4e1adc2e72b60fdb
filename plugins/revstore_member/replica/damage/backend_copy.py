"""Receives a peer's snapshot, to replace the damaged backend of a closed member.

This is the repair for a member whose log is intact. A peer's backend holds only
committed entries, so any peer can send it, even without a leader or a quorum.

The snapshot goes to the member's *inbox*, a file from which the next start installs it.
``commit`` then records it in the log, as Raft does for a snapshot from the leader.
"""

from __future__ import annotations

from contextlib import closing, suppress

from revstore.errors import CorruptionError
from revstore.interfaces.wal import Wal
from revstore.types import HardState
from revstore_member.replica.storage.snapshot_inbox import Inbox, Spool
from revstore_member.replica.storage.snapshots import (
    IncomingSnapshot,
    SnapshotCodec,
    SnapshotRejected,
)
from revstore_member.state.snapshot.format import SnapshotHeader
from revstore_member.state.snapshot.reader import SnapshotReader, verify_snapshot


class BackendCopy:
    """A ``SnapshotReceiver``. Nothing that a start could use changes before ``commit``."""

    def __init__(self, wal: Wal, inbox: Inbox, applied: int) -> None:
        """``applied`` is the damaged backend's applied index, or 0 if it is unreadable."""
        self.wal = wal
        self._inbox = inbox
        log = wal.recovery()
        # The highest index known to be committed. The log's own number may lag, and the
        # peer's snapshot may be older than the backend that it replaces.
        self._commit = max(log.hard_state.commit, log.snapshot.index, applied)
        self._header: SnapshotHeader
        self._spool: Spool | None = None

    def adopt_inbox(self) -> bool:
        """Use the snapshot that a crash left in the inbox, if it is usable."""
        if (file := self._inbox.open()) is not None:
            with file, suppress(CorruptionError, SnapshotRejected):
                verify_snapshot(file)
                with closing(SnapshotReader(file)) as reader:
                    self._check_fits(reader.header)
                    self._header = reader.header
                return True
        return False

    def accept_offer(self, sender: int, offer: bytes) -> IncomingSnapshot:
        """Begin to receive the snapshot that a peer announces, if it fits the log."""
        codec = SnapshotCodec()
        message, header = codec.read_offer(offer)
        self._check_fits(header)
        # Until now, even a damaged snapshot may have been the only copy of the data.
        self._inbox.clear()
        return codec.incoming(message, header, b"", self._inbox)

    def finish_receiving(self, incoming: IncomingSnapshot) -> bool:
        self._header = incoming.header
        self._spool = incoming.spool
        return True

    def discard(self, incoming: IncomingSnapshot) -> None:
        incoming.discard()

    def commit(self) -> None:
        """Make the next start install the snapshot: first the inbox, then the log."""
        if self._spool is not None:
            self._spool.commit()
        state = self.wal.recovery().hard_state
        header = self._header
        # Raise the term to the snapshot's. If this log is itself being rebuilt, it must
        # not follow leaders from before the snapshot (``rebuild``, rule 2).
        term = max(state.term, header.term)
        vote = state.vote if term == state.term else 0
        self.wal.append(HardState(term, vote, self._commit), [])
        self.wal.save_snapshot(header.meta)

    def _check_fits(self, header: SnapshotHeader) -> None:
        """Raise SnapshotRejected unless the snapshot and the log form one history."""
        index = header.index
        first = self.wal.first_index()
        if index + 1 < first:
            raise SnapshotRejected(f"it ends at {index}, but the log begins at {first}")
        # The snapshot would replace the log, which may be the only copy of a write.
        if index <= self._commit and self.wal.term(index) not in (None, header.term):
            raise SnapshotRejected(f"its entry {index} differs from the committed one")
