"""Receives a peer's snapshot for a closed member that keeps its log.

A peer's backend holds only committed entries, so this needs no leader.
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
        self.wal, self._inbox = wal, inbox
        log = wal.recovery()
        # The stored commit index may lag, and the new backend may be the older one.
        self._commit = max(log.hard_state.commit, log.snapshot.index, applied)
        self._header: SnapshotHeader
        self._spool: Spool | None = None

    def adopt_inbox(self) -> bool:
        """Use the snapshot that a crash left in the inbox, if it is usable."""
        if (file := self._inbox.open()) is not None:
            with file, suppress(CorruptionError, SnapshotRejected):
                verify_snapshot(file)
                with closing(SnapshotReader(file)) as reader:
                    self._header = self._fitting(reader.header)
                return True
        return False

    def accept_offer(self, sender: int, offer: bytes) -> IncomingSnapshot:
        codec = SnapshotCodec()
        message, header = codec.read_offer(offer)
        self._fitting(header)
        # Until now, even a damaged snapshot may have been the only copy of the data.
        self._inbox.clear()
        return codec.incoming(message, header, b"", self._inbox)

    def finish_receiving(self, incoming: IncomingSnapshot) -> bool:
        self._header, self._spool = incoming.header, incoming.spool
        return True

    def discard(self, incoming: IncomingSnapshot) -> None:
        incoming.discard()

    def commit(self) -> None:
        """Make the next start install the snapshot: first the inbox, then the log."""
        if self._spool is not None:
            self._spool.commit()
        state, header = self.wal.recovery().hard_state, self._header
        # The snapshot may contain a fence, which rules out the terms before it.
        term = max(state.term, header.term)
        vote = state.vote if term == state.term else 0
        self.wal.append(HardState(term, vote, self._commit), [])
        self.wal.save_snapshot(header.meta)

    def _fitting(self, header: SnapshotHeader) -> SnapshotHeader:
        index, first = header.index, self.wal.first_index()
        if index + 1 < first:
            raise SnapshotRejected(f"it ends at {index}, but the log begins at {first}")
        # The snapshot would replace the log, which may be the only copy of a write.
        if index <= self._commit and self.wal.term(index) not in (None, header.term):
            raise SnapshotRejected(f"its entry {index} differs from the committed one")
        return header
