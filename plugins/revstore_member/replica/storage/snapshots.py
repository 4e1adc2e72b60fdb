"""Sends, receives and installs snapshots; see docs/design/snapshots.md.

A sender calls ``start_sending``, reads the ``OutgoingSnapshot`` to the end, and calls
``finish_sending``. A receiver calls ``accept_offer``, writes and finishes the
``IncomingSnapshot``, and calls ``finish_receiving``, or ``discard`` at any point.

Invariants:

1. A snapshot is durable in the inbox before the log or backend changes, and stays there
   until it is durable in the backend. After a crash, startup finishes the install. A
   non-persistent backend reinstalls the snapshot on every startup.
2. The backend is not read while it is being replaced (``Store.suspend``).
3. There is at most one outgoing snapshot per peer, and one incoming snapshot. A new one
   supersedes the previous one, unless its term is older.
4. The outcome of each requested snapshot is reported to consensus exactly once.
   Consensus retries at once, so repeated failures are reported after growing pauses.
5. During a transfer and for a while afterwards, the log retains everything from the
   snapshot's last entry onward so that the receiver can catch up.
6. A member whose data differs from the majority's neither sends nor accepts a snapshot
   (``Replica.set_data_mismatch``). Its data must not spread, nor be lost unexamined.

An embedded store never transfers a snapshot, so the modules that decode and install
one are imported where they are used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Protocol

import msgspec
from msgspec.structs import replace

from revstore.common import logs
from revstore.common.steps import Steps, advance
from revstore.errors import (
    ApiError,
    CorruptionError,
    InvariantViolation,
    RevstoreError,
)
from revstore.interfaces.backend import Backend
from revstore.interfaces.backend import Snapshot as Reader
from revstore.interfaces.consensus import Consensus, Message, MessageType, Snapshot
from revstore.interfaces.wal import Wal
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.snapshot_inbox import Inbox, Spool
from revstore_member.state.apply.recoveries import add_forced_recoveries
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, decode_state
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import META
from revstore_member.state.requests import OnSnapshot
from revstore_member.state.snapshot.format import (
    ChecksumVerifier,
    SnapshotHeader,
    decode_header,
    encode_header,
)
from revstore_member.state.snapshot.writer import describe, write_snapshot

LOG = logs.get(__name__)

LOG_RETENTION_S = 30.0
"""See invariant 5. etcd uses the same value."""
RETRY_TIMEOUTS_MAX = 30
"""Longest pause before a failed transfer is retried, in election timeouts."""
NO_INDEX = 1 << 64

OnInstalled = Callable[[Exception | None], None]


class SnapshotRejected(RevstoreError):  # noqa: N818 - a rejection, not a failure
    """The receiver rejected a snapshot; the message gives the reason."""


class Offer(msgspec.Struct, frozen=True):
    """Describes a snapshot; sent ahead of its data."""

    message: bytes
    """A raftpb.Message with the snapshot's index and term, but no data."""
    header: bytes


class OutgoingSnapshot:
    """A snapshot that is being sent to another member."""

    def __init__(self, message: Message, first_needed_index: int) -> None:
        self.message = message
        self.is_obsolete = False
        """Set when superseded; the sender should stop and call ``finish_sending``."""
        self.first_needed_index = first_needed_index
        """Index of the first entry that the log must keep (invariant 5)."""
        self.offer = b""
        self._reader: Reader | None = None
        self._chunks: Iterator[bytes] = iter(())

    def begin(self, reader: Reader, cluster_id: int, codec: SnapshotCodec) -> None:
        """Start reading from a backend read view. Raises: StorageError."""
        self._reader = reader
        header = describe(reader, cluster_id, self.message.sender)
        marker = replace(self.message, snapshot=Snapshot(header.meta, b""))
        self.offer = codec.offer(marker, header)
        self.first_needed_index = header.index
        self._chunks = codec.pieces(reader, header)

    def read(self) -> bytes | None:
        """Return the next chunk, or None at the end.

        This may be called from any thread, but not concurrently.

        Raises: the same errors as ``write_snapshot``.
        """
        return next(self._chunks, None)

    def close(self) -> None:
        """Release the read view. Must not be called during a ``read``."""
        close = getattr(self._chunks, "close", None)
        if close is not None:
            close()
        if self._reader is not None:
            self._reader.close()


class IncomingSnapshot:
    """A snapshot that is being received. Not thread-safe."""

    def __init__(
        self, message: Message, header: SnapshotHeader, token: bytes, spool: Spool
    ) -> None:
        assert message.snapshot is not None
        self.message = replace(message, snapshot=Snapshot(message.snapshot.meta, token))
        self.header = header
        self.is_obsolete = False
        """Set when superseded; the receiver should stop and call ``discard``."""
        self.spool = spool
        self._verifier = ChecksumVerifier()

    def write(self, chunk: bytes) -> None:
        """Append a chunk. Raises: StorageError."""
        self._verifier.feed(chunk)
        self.spool.write(chunk)

    def finish(self) -> None:
        """Verify the snapshot against its checksum and its offer, and sync it.

        Raises: StorageError, and the same errors as ``SnapshotReader``.
        """
        from revstore_member.state.snapshot.reader import SnapshotReader

        self._verifier.finish()
        self.spool.finish()
        with self.spool.open() as file, closing(SnapshotReader(file)) as reader:
            header = reader.header
        if header != self.header:
            raise CorruptionError(f"expected {self.header} but received {header}")

    def discard(self) -> None:
        """Delete the received data, unless the installation has started."""
        self.spool.discard()


class SnapshotReceiver(Protocol):
    """The receiving side of ``Snapshots``."""

    def accept_offer(self, sender: int, offer: bytes) -> IncomingSnapshot: ...
    def finish_receiving(self, incoming: IncomingSnapshot) -> bool: ...
    def discard(self, incoming: IncomingSnapshot) -> None: ...


class SnapshotCodec:
    """The native wire format for snapshots. A subclass implements etcd's."""

    def offer(self, message: Message, header: SnapshotHeader) -> bytes:
        """Encode the offer that precedes the data."""
        from revstore_member.replica.peers.codec import encode_message

        offer = Offer(encode_message(message), encode_header(header))
        return msgspec.msgpack.encode(offer)

    def pieces(self, reader: Reader, header: SnapshotHeader) -> Iterator[bytes]:
        """Encode the data in chunks. Raises: StorageError."""
        return write_snapshot(reader, header)

    def read_offer(self, offer: bytes) -> tuple[Message, SnapshotHeader]:
        """Decode an offer. Raises: RevstoreError."""
        from revstore_member.replica.peers.codec import decode_message

        try:
            parsed = msgspec.msgpack.decode(offer, type=Offer)
        except msgspec.MsgspecError as exc:
            raise CorruptionError(f"{exc}") from exc
        return decode_message(parsed.message), decode_header(parsed.header)

    def incoming(
        self, message: Message, header: SnapshotHeader, token: bytes, inbox: Inbox
    ) -> IncomingSnapshot:
        """Start receiving an offered snapshot. Raises: StorageError."""
        return IncomingSnapshot(message, header, token, inbox.spool())


def finish_install(backend: Backend, wal: Wal, inbox: Inbox) -> None:
    """Finish an install interrupted by a crash. Call this before opening the store.

    Raises: the same errors as ``Installation``.
    """
    file = inbox.open()
    if file is None:
        inbox.clear()
        return
    from revstore_member.state.migrations.copies import (
        ConvertingRefill,  # Few starts need it.
    )
    from revstore_member.state.snapshot.install import Installation

    try:
        installation = Installation(backend, file, ConvertingRefill)
    except CorruptionError as exc:
        raise CorruptionError(
            f"the snapshot this member was installing is corrupt: {exc}; "
            "remove the member from the cluster, delete its data directory and add "
            "it again"
        ) from exc
    with closing(installation):
        with backend.snapshot() as reader:
            row = reader.get(META, STATE_KEY)
        applied = 0 if row is None else decode_state(row).applied_index
        # The install starts by writing the log's snapshot marker, and ends by writing
        # the backend's applied index.
        index = installation.header.index
        was_started = index <= wal.recovery().snapshot.index
        if was_started and applied < index:
            LOG.info("applying snapshot", index=index)
            inbox.prepare_install()
            while not installation.step():
                pass
    if backend.capabilities.persistent or not was_started:
        inbox.clear()


class Snapshots:
    """Manages a replica's snapshots. All methods run on the loop."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        cluster_id: int,
        shell: Shell,
        consensus: Consensus,
        wal: Wal,
        store: Store,
        inbox: Inbox,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        data_mismatch: Callable[[], str],
        links_codec: Callable[[], SnapshotCodec | None],
        open_reader: Callable[[OnSnapshot], None],
        receive: Callable[[Sequence[Message]], None],
        pump: Callable[[], None],
        reload_state: Callable[[], None],
    ) -> None:
        """``receive`` passes messages to consensus. ``open_reader`` opens a read view
        that includes all applied entries. ``links_codec`` returns None for the native
        wire format. ``reload_state`` reloads what is derived from the store."""
        self._settings = settings
        self._member_id = member_id
        self._cluster_id = cluster_id
        self._shell = shell
        self._clock = shell.clock
        self._consensus = consensus
        self._wal = wal
        self._store = store
        self._inbox = inbox
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._data_mismatch = data_mismatch
        self._links_codec = links_codec
        self._open_reader = open_reader
        self._receive = receive
        self._pump = pump
        self._reload_state = reload_state
        self._sending: dict[int, OutgoingSnapshot] = {}
        self._retry_pauses_s: dict[int, float] = {}
        """The pause that follows each peer's next failure."""
        self._retained: list[tuple[float, int]] = []
        """(deadline, first index) for each recent transfer (invariant 5)."""
        self._incoming: IncomingSnapshot | None = None
        self._offer_count = 0

    # ----- sending

    @property
    def codec(self) -> SnapshotCodec:
        """The wire format that the links use."""
        return self._links_codec() or SnapshotCodec()

    def start_sending(
        self, message: Message, on_ready: Callable[[OutgoingSnapshot], None]
    ) -> None:
        """Prepare the snapshot requested by a SNAP message.

        ``on_ready`` is called only on success. The caller must then call
        ``finish_sending`` exactly once.
        """
        if previous := self._sending.get(message.to):
            previous.is_obsolete = True
        outgoing = OutgoingSnapshot(message, self._progress.applied)
        self._sending[message.to] = outgoing

        def on_reader(reader: Reader | ApiError) -> None:
            if isinstance(reader, ApiError):
                self.finish_sending(outgoing, reader.message)
                return
            try:
                outgoing.begin(reader, self._cluster_id, self.codec)
            except RevstoreError as exc:
                reader.close()
                self.finish_sending(outgoing, f"{exc}")
                return
            index = outgoing.first_needed_index
            LOG.info("sending a snapshot", to=f"{message.to:x}", index=index)
            on_ready(outgoing)

        if self._data_mismatch():
            # Consensus is in the middle of its output, so report the failure later.
            refuse = partial(self.finish_sending, outgoing, self._data_mismatch())
            self._shell.schedule(refuse)
        else:
            self._open_reader(on_reader)

    def is_sending(self, member: int) -> bool:
        """Return whether a transfer to a member is running, or pausing after a failure."""
        return member in self._sending

    def is_current(self, outgoing: OutgoingSnapshot) -> bool:
        """Return whether the snapshot is still needed."""
        if outgoing.is_obsolete or self._lifecycle.stopped or self._data_mismatch():
            return False
        return self._view.term == outgoing.message.term

    def finish_sending(self, outgoing: OutgoingSnapshot, failure: str = "") -> None:
        """Report a transfer's outcome. Must not be called during a ``read``."""
        outgoing.close()
        to = outgoing.message.to
        pause_s = self._retry_pauses_s.pop(to, 0.0)
        if failure:
            settings = self._settings
            limit_s = RETRY_TIMEOUTS_MAX * settings.election_timeout_s
            self._retry_pauses_s[to] = min(2 * pause_s or settings.heartbeat_s, limit_s)
            LOG.warn("failed to send database snapshot", to=f"{to:x}", reason=failure)
        else:
            index = outgoing.first_needed_index
            self._retained.append((self._clock.now() + LOG_RETENTION_S, index))
            LOG.info("sent database snapshot", to=f"{to:x}", index=index)
        if failure and pause_s:
            # A retry starts with a newer snapshot, so the log need not be retained.
            outgoing.first_needed_index = NO_INDEX
            self._shell.schedule(partial(self._report, outgoing, False), pause_s)
        else:
            self._report(outgoing, not failure)

    def _report(self, outgoing: OutgoingSnapshot, ok: bool) -> None:
        to = outgoing.message.to
        if self._sending.get(to) is outgoing:
            del self._sending[to]
        if outgoing.is_obsolete or self._lifecycle.stopped:
            return  # Only the latest transfer is reported.
        self._consensus.report_snapshot(to, ok)
        self._shell.request_pump()

    def purgeable(self, index: int) -> int:
        """Return the last index up to ``index`` that may be purged (invariant 5)."""
        now = self._clock.now()
        self._retained = [item for item in self._retained if item[0] > now]
        needed = [outgoing.first_needed_index for outgoing in self._sending.values()]
        needed += [first for _, first in self._retained]
        return min(index, *(first - 1 for first in needed)) if needed else index

    # ----- receiving

    def is_taking_one(self) -> bool:
        """Return whether a snapshot is being received or installed."""
        return self._incoming is not None or self._lifecycle.installing

    def accept_offer(self, sender: int, offer: bytes) -> IncomingSnapshot:
        """Accept a peer's offer. Raises: SnapshotRejected, StorageError."""
        message, header = self._read_offer(sender, offer)
        previous = self._incoming
        status = self._consensus.status()
        if self._lifecycle.stopped or self._lifecycle.installing:
            raise SnapshotRejected("stopping or already installing another snapshot")
        if message.term < status.term:
            raise SnapshotRejected(f"term {message.term} is older than {status.term}")
        if previous is not None and message.term < previous.message.term:
            raise SnapshotRejected("a newer leader is already sending a snapshot")
        if header.index <= status.commit:
            # Consensus can reply with our last index without seeing the data.
            self._receive((message,))
            raise SnapshotRejected(f"this member already has {status.commit} entries")
        if self._data_mismatch():
            raise SnapshotRejected(
                f"{self._data_mismatch()}, and must not be overwritten"
            )
        if previous is not None:
            previous.is_obsolete = True
        self._offer_count += 1
        token = b"%d" % self._offer_count
        incoming = self.codec.incoming(message, header, token, self._inbox)
        self._incoming = incoming
        LOG.info("receiving a snapshot", sender=f"{sender:x}", index=header.index)
        return incoming

    def _read_offer(self, sender: int, offer: bytes) -> tuple[Message, SnapshotHeader]:
        try:
            message, header = self.codec.read_offer(offer)
        except RevstoreError as exc:
            raise SnapshotRejected(f"malformed offer: {exc}") from exc
        if header.cluster_id != self._cluster_id:
            raise SnapshotRejected(
                f"cluster id mismatch: got {header.cluster_id:x}, "
                f"expected {self._cluster_id:x}"
            )
        if (
            message.type is not MessageType.SNAP
            or (message.to, message.sender) != (self._member_id, sender)
            or message.snapshot != Snapshot(header.meta)
        ):
            raise SnapshotRejected("not a snapshot for this member")
        return message, header

    def finish_receiving(self, incoming: IncomingSnapshot) -> bool:
        """Hand a finished snapshot to consensus; return whether it was accepted."""
        if not (
            incoming.is_obsolete
            or self._lifecycle.stopped
            or self._lifecycle.installing
        ):
            self._receive((incoming.message,))
            self._pump()
            if self._lifecycle.installing:
                return True
        self.discard(incoming)
        return False

    def discard(self, incoming: IncomingSnapshot) -> None:
        """Abandon an incoming snapshot. Must not be called during a ``write``."""
        incoming.is_obsolete = True
        incoming.discard()
        if self._incoming is incoming:
            self._incoming = None

    def is_expected(self, message: Message) -> bool:
        """Return whether a SNAP message's data has arrived or is not needed."""
        snapshot, incoming = message.snapshot, self._incoming
        if snapshot is None:
            return False
        if incoming is not None and snapshot is incoming.message.snapshot:
            return True
        return snapshot.meta.index <= self._consensus.status().commit

    # ----- installing

    def install(self, snapshot: Snapshot, done: OnInstalled) -> None:
        """Replace the log and backend, step by step on the worker thread.

        ``done`` receives None or the error. It may not be called if the replica stops.
        """
        incoming, self._incoming = self._incoming, None
        if incoming is None or snapshot != incoming.message.snapshot:
            done(InvariantViolation("consensus accepted a snapshot we never received"))
            return
        steps = self._install_steps(snapshot, incoming.spool)

        def on_step(result: bool | Exception) -> None:
            if isinstance(result, Exception):
                done(result)
            elif not result:
                done(None)
            elif self._lifecycle.stopped:
                steps.close()
            else:
                self._shell.run_in_thread(partial(advance, steps), on_step)

        self._shell.run_in_thread(partial(advance, steps), on_step)

    def _install_steps(self, snapshot: Snapshot, spool: Spool) -> Steps[None]:
        from revstore_member.state.snapshot.install import Installation

        # Crash recovery relies on this order: inbox, log, backend (invariant 1).
        spool.commit()
        self._wal.save_snapshot(snapshot.meta)
        backend, file = self._store.backend, self._inbox.open()
        assert file is not None
        with closing(Installation(backend, file)) as installation:
            self._inbox.prepare_install()
            yield
            while not installation.step():
                yield
        if backend.capabilities.persistent:
            self._inbox.clear()

    def adopt(self, snapshot: Snapshot) -> None:
        """Reload all state derived from the backend. Raises: StorageError."""
        known = self._store.recoveries
        self._store.reload()
        # The sender may not have kept the record.
        add_forced_recoveries(self._store, known)
        self._reload_state()
        LOG.info("applied snapshot", index=snapshot.meta.index)
