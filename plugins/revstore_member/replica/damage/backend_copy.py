"""Receives a peer's snapshot, to replace the damaged backend of a closed member.

This is the repair for a member whose log is intact. A peer's backend holds only
committed entries, so any peer can send it, even without a leader or a quorum.

The snapshot goes to the member's *inbox*, a file from which the next start installs it.
``finalize`` then records it in the log, as Raft does for a snapshot from the leader.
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
    """A ``SnapshotReceiver``, which ``receive_snapshot`` feeds from a peer's stream.

    Nothing that a start could use changes before ``finalize``.
    """

    def __init__(self, wal: Wal, inbox: Inbox, applied: int) -> None:
        """``applied`` is the damaged backend's applied index, or 0 if it is unreadable."""
        self.wal = wal
        """The member's open log. The repair reads the member's IDs from it."""
        self._inbox = inbox
        log = wal.recovery()
        self._commit_index = max(log.hard_state.commit, log.snapshot.index, applied)
        """The highest index that this member knows to be committed.

        ``finalize`` saves it. The log's commit index and the peer's snapshot may both
        be behind ``applied``, and the member must not forget a commit that it has
        applied.
        """
        self._header: SnapshotHeader
        """Set once there is a snapshot to install."""
        self._spool: Spool | None = None
        """The snapshot's temporary file; None if it was already in the inbox."""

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
        # The inbox may have a snapshot that ``adopt_inbox`` could not use. If all peers
        # were lost, a salvage of this directory might still need it. So delete it only
        # now that a peer offers a replacement.
        self._inbox.clear()
        return codec.incoming(message, header, token=b"", inbox=self._inbox)

    def finish_receiving(self, incoming: IncomingSnapshot) -> bool:
        self._header = incoming.header
        self._spool = incoming.spool
        return True

    def discard(self, incoming: IncomingSnapshot) -> None:
        incoming.discard()

    def finalize(self) -> None:
        """Make the next start install the snapshot: first the inbox, then the log."""
        if self._spool is not None:
            self._spool.commit()
        state = self.wal.recovery().hard_state
        header = self._header
        # Raise our term to the snapshot's. That matters after two repairs in a row:
        #
        # 1. The member loses its log in term 5, and gets an empty one, without a term.
        # 2. Until it has caught up, ``rebuild`` keeps it from following the deposed
        #    leader of term 4.
        # 3. Its backend is damaged too. This snapshot, from term 5, makes it catch up
        #    without a message from the leader, so ``rebuild`` no longer protects it.
        #
        # With term 5 in the log, Raft itself rejects the deposed leader.
        term = max(state.term, header.term)
        vote = state.vote if term == state.term else 0
        self.wal.append(HardState(term, vote, self._commit_index), [])
        self.wal.save_snapshot(header.meta)

    def _check_fits(self, header: SnapshotHeader) -> None:
        """Raise SnapshotRejected unless the snapshot and the log form one history."""
        index = header.index
        first = self.wal.first_index()
        if index + 1 < first:
            raise SnapshotRejected(f"it ends at {index}, but the log begins at {first}")
        # If our entry at this index has another term, installing the snapshot discards
        # the whole log. That is right for an uncommitted entry. For a committed one,
        # the two histories have forked, and our log may have the only copy of a write.
        is_committed = index <= self._commit_index
        if is_committed and self.wal.term(index) not in (None, header.term):
            raise SnapshotRejected(f"its entry {index} differs from the committed one")
