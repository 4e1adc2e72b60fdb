"""Mutants: deliberate bugs that the simulator must detect.

Each one patches the code under test for one run, introducing exactly the bug that its
docstring describes. The simulator and its checkers are left alone.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Sequence
from functools import partial

from msgspec.structs import replace

from revstore.interfaces.backend import Backend, Durability, WriteBatch
from revstore.interfaces.consensus import Message, MessageType, Persist, Ready, Role
from revstore.proto import raft_pb2, rpc_pb2
from revstore.types import Entry, HardState
from revstore_member.replica import replica as replica_module
from revstore_member.replica.peers import codec
from revstore_member.replica.peers.peering import Peering
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.forwarding import Forwarding
from revstore_member.replica.serving.leases import Leases
from revstore_member.replica.serving.pending import Proposal, Proposals
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.startup import bootstrap
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.replica.storage.stalls import Stalls
from revstore_member.state.apply.cluster import CONF, ClusterState
from revstore_member.state.lease.clock import LeaseClock
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.bulk import refill
from revstore_member.state.mvcc.flushes import Flushes
from revstore_member.state.mvcc.rows.meta_row import (
    STATE_KEY,
    decode_state,
    encode_state,
)
from revstore_member.state.mvcc.rows.parked import ParkedView
from revstore_member.state.mvcc.tables import CLUSTER, CURRENT, KEYSPACES, META
from revstore_member.state.mvcc.writes.flush import FlushJob
from revstore_member.state.requests import OnResponse, Tag
from revstore_member.state.snapshot.install import Installation
from revstore_member.state.watch.encode import NO_WATCH_ID, id_field
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.watcher import Watcher
from revstore_net import deadlines
from revstore_raft import election, reads, replication, step, tracker, transfer
from revstore_raft.config import NO_LIMIT
from revstore_raft.log import RaftLog
from revstore_raft.state import Raft
from revstore_raft.tracker import VoteResult
from revstore_sim import (  # noqa: F401 - registers them
    damage_mutants,
    identity_mutants,
    join_mutants,
)
from revstore_sim.mutant_registry import MUTANTS, Mutant, Patch, mutant
from revstore_sim.world import STALE_CODE_ERRORS
from revstore_tcp import framing
from revstore_wal.writer import SegmentWriter

__all__ = ["MUTANTS", "Mutant", "is_broken_mutant", "mutant"]


def is_broken_mutant(message: str) -> bool:
    """Return True if a run failed only because a patch is out of date."""
    names = "|".join(error.__name__ for error in STALE_CODE_ERRORS)
    return bool(re.search(rf"\b({names})[(:]", message))


# ----- elections and votes


@mutant()
def vote_not_persisted() -> Sequence[Patch]:
    """Votes are not written to disk."""
    original = Replica._append

    def append(self: Replica, persist: Persist) -> None:
        state = persist.hard_state
        if state is not None:
            without_vote = HardState(state.term, 0, state.commit)
            persist = replace(persist, hard_state=without_vote)
        original(self, persist)

    return [(Replica, "_append", append)]


@mutant()
def any_log_may_lead() -> Sequence[Patch]:
    """Voters do not compare logs."""
    return [(RaftLog, "up_to_date", lambda self, term, index: True)]


@mutant()
def half_is_quorum() -> Sequence[Patch]:
    """Exactly half the voters count as a quorum."""

    def committed(acknowledged: Sequence[int]) -> int:
        count = len(acknowledged)
        return sorted(acknowledged)[count // 2] if count else NO_LIMIT

    def vote(voters: Sequence[int], votes: dict[int, bool]) -> VoteResult:
        if not voters:
            return VoteResult.WON
        granted = sum(votes.get(voter, False) for voter in voters)
        missing = sum(voter not in votes for voter in voters)
        needed = (len(voters) + 1) // 2
        if granted >= needed:
            return VoteResult.WON
        return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST

    return [
        (tracker, "majority_committed", committed),
        (tracker, "majority_vote", vote),
    ]


@mutant(seeds=(2,))
def joint_one_half() -> Sequence[Patch]:
    """During joint consensus, only the new configuration's quorum is required."""
    vote, committed = tracker.majority_vote, tracker.majority_committed
    return [
        (tracker, "joint_vote", lambda new, old, votes: vote(new, votes)),
        (tracker, "joint_committed", lambda new, old: committed(new)),
    ]


@mutant("elections", seeds=(11,))
def transfer_drops_entries() -> Sequence[Patch]:
    """The target of a leadership transfer is elected even if its log is incomplete."""
    original = election.handle_vote_request

    def handle_transfer(raft: Raft, message: Message) -> None:
        if raft.tracker.get(message.sender) is not None and message.sender != raft.id:
            raft.transfer_target = message.sender
            transfer.send_timeout_now(raft, message.sender)

    def handle_vote_request(raft: Raft, message: Message) -> None:
        if message.context == election.CAMPAIGN_TRANSFER:
            if raft.vote in (0, message.sender):
                raft.vote = message.sender
                raft.send(MessageType.VOTE_RESP, message.sender, term=message.term)
            return
        original(raft, message)

    leader = step._LEADER | {MessageType.TRANSFER_LEADER: handle_transfer}
    roles = step._BY_ROLE | {Role.LEADER: leader}
    any_role = step._ANY_ROLE | {MessageType.VOTE: handle_vote_request}
    return [(step, "_BY_ROLE", roles), (step, "_ANY_ROLE", any_role)]


@mutant("losses", seeds=(14,))
def lost_logs_campaign() -> Sequence[Patch]:
    """Members that have lost their data can still vote and be elected."""
    return [(replica_module, "has_lost_log", lambda cluster, message: False)]


# ----- the log


@mutant()
def commits_older_terms() -> Sequence[Patch]:
    """Entries from an older term are committed by counting replicas."""

    def maybe_commit(self: RaftLog, term: int, index: int) -> bool:
        if index > self.committed and index <= self.last_index:
            self.commit_to(index)
            return True
        return False

    return [(RaftLog, "maybe_commit", maybe_commit)]


@mutant()
def conflicts_kept() -> Sequence[Patch]:
    """A follower keeps entries that conflict with its leader's."""

    def find_conflict(self: RaftLog, entries: Sequence[Entry]) -> int:
        if entries and entries[-1].index > self.last_index:
            return max(entries[0].index, self.last_index + 1)
        return 0

    return [(RaftLog, "_find_conflict", find_conflict)]


@mutant()
def acknowledged_before_sync() -> Sequence[Patch]:
    """A batch counts as durable before the log has synced it."""

    def add(self: LogAppender, persist: Persist, *, is_sole_request: bool) -> None:
        self._wal.append(persist.hard_state, persist.entries)
        self._on_synced(persist.sequence, None)

    return [(LogAppender, "add", add)]


@mutant()
def messages_before_persist() -> Sequence[Patch]:
    """Messages that must wait for the disk are sent immediately."""
    original = Replica._handle

    def handle(self: Replica, ready: Ready) -> None:
        early = ready.messages + ready.messages_after_persist
        changed = replace(ready, messages=early, messages_after_persist=())
        original(self, changed)

    return [(Replica, "_handle", handle)]


@mutant()
def log_without_sync() -> Sequence[Patch]:
    """The log does not sync."""
    original = SegmentWriter.write

    def write(
        self: SegmentWriter,
        pieces: list[bytes | memoryview],
        size: int,
        crc: int,
        must_sync: bool,
    ) -> int:
        return original(self, pieces, size, crc, False)

    return [(SegmentWriter, "write", write)]


@mutant()
def purges_too_much() -> Sequence[Patch]:
    """Unsynced flushes count as durable, so log entries are purged too early."""
    original_begin, original_end = Flushes.begin, Flushes.end

    def begin(self: Flushes, sync: bool = False) -> FlushJob | None:
        return original_begin(self, False)

    def end(self: Flushes, job: FlushJob) -> None:
        original_end(self, job)
        self.durable_index = job.state.applied_index

    return [(Flushes, "begin", begin), (Flushes, "end", end)]


# ----- reads


@mutant(seeds=(19,))
def reads_before_first_commit() -> Sequence[Patch]:
    """A leader serves reads before it has committed in its term."""
    return [(reads, "committed_in_term", lambda raft: True)]


@mutant("harsh")
def stale_leader_reads() -> Sequence[Patch]:
    """A leader serves reads without confirming that it is still the leader."""

    def index_now(raft: Raft) -> int | None:
        return raft.log.committed if raft.leader == raft.id else None

    return [(reads, "index_now", index_now)]


@mutant("elections", seeds=(2,))
def one_response_confirms() -> Sequence[Patch]:
    """A single heartbeat response, however old, confirms all reads."""

    def handle_confirmation(raft: Raft, message: Message) -> None:
        queue = raft.reads
        queue.acknowledge(message.sender, message.context)
        while queue.waiting:
            for read in queue.take(queue.waiting[0].round):
                reads._respond(raft, read.request, read.index)

    return [(reads, "handle_confirmation", handle_confirmation)]


@mutant()
def dropped_reads_served() -> Sequence[Patch]:
    """Reads that were dropped by consensus are served."""

    def dropped(self: Reads, context: bytes) -> None:
        batch, _ = self._unconfirmed.pop(context, ((), 0.0))
        for done in batch:
            done(None)

    return [(Reads, "on_dropped", dropped)]


@mutant()
def reads_before_applied() -> Sequence[Patch]:
    """Confirmed reads do not wait until their index is applied."""

    def serve(self: Reads, applied: int) -> None:
        waiting = self._unapplied
        while waiting:
            waiting.popleft().done(None)

    return [(Reads, "serve", serve)]


# ----- applying, snapshots, flushes


@mutant()
def proposals_by_index() -> Sequence[Patch]:
    """A proposal completes with any entry at its index, regardless of the term."""

    def pop(self: Proposals, index: int, term: int) -> Proposal | None:
        self.split_groups()
        return self._by_index.pop(index, None)

    return [(Proposals, "pop", pop)]


@mutant()
def applied_index_first() -> Sequence[Patch]:
    """A flush writes the applied index in a separate batch, ahead of the data."""

    def run(self: FlushJob) -> None:
        try:
            data, _ = self._batch()
            state = type(data)()
            state.keyspaces[META] = data.keyspaces.pop(META)
            self._backend.write(state, Durability.ORDERED)
            self._backend.write(data, self.durability)
        except BaseException as exc:
            self.error = exc

    return [(FlushJob, "run", run)]


@mutant()
def parked_row_is_live() -> Sequence[Patch]:
    """A lookup overlooks the mark of a deleted row that was not moved."""
    original = ParkedView.get

    def get(self: ParkedView, keyspace: str, key: bytes) -> bytes | None:
        if keyspace == CURRENT:
            return self.engine.get(keyspace, key)
        return original(self, keyspace, key)

    return [(ParkedView, "get", get)]


def _after_install(change: Callable[[Backend], None]) -> Sequence[Patch]:
    step = Installation.step

    def changed_step(self: Installation) -> bool:
        finished = step(self)
        if finished:
            change(self._refill.backend)
        return finished

    return [(Installation, "step", changed_step)]


@mutant()
def snapshot_without_members() -> Sequence[Patch]:
    """The membership is missing after a snapshot is installed."""

    def change(backend: Backend) -> None:
        batch = WriteBatch()
        batch.delete(CLUSTER, CONF)
        backend.write(batch, Durability.SYNC)

    return _after_install(change)


@mutant(seeds=(1,))
def snapshot_without_compaction() -> Sequence[Patch]:
    """The compact revision is missing after a snapshot is installed."""

    def change(backend: Backend) -> None:
        with backend.snapshot() as reader:
            state_row = reader.get(META, STATE_KEY)
        if state_row is not None:
            state = replace(decode_state(state_row), compact_revision=-1)
            batch = WriteBatch()
            batch.put(META, STATE_KEY, encode_state(state))
            backend.write(batch, Durability.SYNC)

    return _after_install(change)


@mutant()
def snapshot_keeps_old_data() -> Sequence[Patch]:
    """Old data is kept when a snapshot is installed."""
    return [(refill, "ROW_KEYSPACES", ())]


@mutant(seeds=(11,))
def interrupted_install_kept() -> Sequence[Patch]:
    """A snapshot install interrupted by a crash is not retried."""
    return [(bootstrap, "finish_install", lambda backend, wal, inbox: inbox.clear())]


@mutant(seeds=(2,))
def snapshot_state_first() -> Sequence[Patch]:
    """A snapshot's state row is installed before its data."""

    def run(self: Installation) -> Generator[bool, None, None]:
        batch = WriteBatch()
        for keyspace in KEYSPACES:
            batch.delete_range(keyspace, b"", None)
        for keyspace, rows in reversed(list(self._reader.batches())):
            batch.keyspace(keyspace).puts.extend(rows.pairs())
            self._refill.backend.write(batch, Durability.ORDERED)
            yield False
            batch = WriteBatch()

    return [(Installation, "_run", run)]


# ----- stalls


@mutant("stalls", seeds=(1,))
def stalled_leader_stays() -> Sequence[Patch]:
    """A leader whose storage has stalled does not hand over."""
    return [(Stalls, "_hand_over", lambda self, now: None)]


@mutant("stalls", seeds=(1,))
def stalled_follower_takes_over() -> Sequence[Patch]:
    """A follower whose storage has stalled accepts the leadership."""
    return [(Stalls, "admits", lambda self, message: True)]


@mutant("stalls", seeds=(1,))
def outages_count_against_leases() -> Sequence[Patch]:
    """Leases go on aging while renewals cannot be served."""
    return [(LeaseClock, "_time_at", lambda self, now: now)]


# ----- leases and watches


@mutant(seeds=(1,))
def deposed_leader_revokes() -> Sequence[Patch]:
    """A former leader still revokes expired leases."""
    tick = Leases.tick

    def demote(self: Lessor) -> None:
        if not self._leases:
            self.is_primary = False

    def mutant_tick(self: Leases) -> None:
        tick(self)
        if self._lessor.is_primary:
            for lease in self._lessor.expired():
                request = rpc_pb2.LeaseRevokeRequest(ID=lease)
                done = partial(self._on_revoked, lease)
                self._proposer.propose_internal(Tag.LEASE_REVOKE, request, done)

    return [(Lessor, "demote", demote), (Leases, "tick", mutant_tick)]


@mutant()
def new_leader_shortens_leases() -> Sequence[Patch]:
    """A new leader does not extend leases by their full TTL."""
    promote = Lessor.promote

    def mutant_promote(self: Lessor, extend_s: float) -> None:
        promote(self, extend_s)
        for lease in self._leases.values():
            lease.deadline -= extend_s + 0.7 * lease.ttl
            self._arm(lease, self.clock.now())

    return [(Lessor, "promote", mutant_promote)]


@mutant()
def resumed_watch_skips() -> Sequence[Patch]:
    """A watch starts one revision too late."""
    original = WatchHub.start

    def start(self: WatchHub, watcher: Watcher, start_revision: int) -> None:
        original(self, watcher, start_revision and start_revision + 1)

    return [(WatchHub, "start", start)]


@mutant()
def progress_too_early() -> Sequence[Patch]:
    """Progress notifications are sent ahead of pending events."""

    def report(self: WatchHub) -> None:
        for stream in list(self._progress):
            del self._progress[stream]
            stream.send_if_open(self.store.revision, id_field(NO_WATCH_ID))

    return [(WatchHub, "_report_progress", report)]


@mutant()
def heartbeats_commit_blindly() -> Sequence[Patch]:
    """A heartbeat commits entries that the follower may not have."""

    def broadcast_heartbeat(raft: Raft) -> None:
        context = raft.reads.next_round(raft.ticks)
        committed = raft.log.committed
        for member, progress in raft.tracker.members:
            if member != raft.id:
                kind = MessageType.HEARTBEAT
                raft.send(kind, member, commit=committed, context=context)
                progress.sent_commit = committed

    return [(replication, "broadcast_heartbeat", broadcast_heartbeat)]


# ----- communication between members


@mutant()
def encoder_mixes_entries() -> Sequence[Patch]:
    """The encoder reuses the bytes of entries with the same first index and count."""

    def encode(self: codec.MessageEncoder, entries: Sequence[Entry]) -> bytes:
        first, count = self._first, len(entries)
        if first is None or (first.index, self._count) != (entries[0].index, count):
            self._first, self._count = entries[0], count
            self._blob = codec.encode_entries(entries)
        return self._blob

    return [(codec.MessageEncoder, "_encode_entries", encode)]


@mutant()
def hints_left_out() -> Sequence[Patch]:
    """A rejection is encoded without its index hint."""
    original = codec.MessageEncoder.encode

    def encode(self: codec.MessageEncoder, message: Message) -> bytes:
        data = original(self, message)
        if message.reject_hint:
            parsed = raft_pb2.Message.FromString(data)
            parsed.rejectHint = 0
            return bytes(parsed.SerializeToString())
        return data

    return [(codec.MessageEncoder, "encode", encode)]


@mutant()
def frames_unchecked() -> Sequence[Patch]:
    """Frame checksums are not verified."""
    return [(framing, "crc32c", lambda body: 0)]


@mutant(seeds=(7,))
def leaving_forgotten() -> Sequence[Patch]:
    """Outgoing voters are dropped as peers as soon as joint consensus begins."""
    return [(ClusterState, "leaving", lambda self: [])]


@mutant()
def no_introductions() -> Sequence[Patch]:
    """Members do not send their addresses to unknown peers."""
    return [(Peering, "introduce", lambda self, member, now: None)]


@mutant()
def followers_renew() -> Sequence[Patch]:
    """A follower renews leases without asking its leader."""
    original = Forwarding.forward

    def forward(self: Forwarding, name: str, body: bytes, respond: OnResponse) -> None:
        if name != "LeaseKeepAlive" or self._view.is_leader:
            original(self, name, body, respond)
            return
        lease = rpc_pb2.LeaseKeepAliveRequest.FromString(body).ID
        remaining = self._leases._lessor.time_to_live(lease)
        ttl = 0 if remaining is None else remaining[1]
        response = rpc_pb2.LeaseKeepAliveResponse(ID=lease, TTL=ttl)
        respond(response.SerializeToString())

    return [(Forwarding, "forward", forward)]


@mutant()
def exact_deadlines() -> Sequence[Patch]:
    """A member times out calls exactly at their deadline, by its own clock."""
    return [
        (deadlines, "lifetime_s", lambda timeout_s: timeout_s),
        (deadlines, "EXPIRED", deadlines.PASSED),
    ]


@mutant()
def one_member_skips_compactions() -> Sequence[Patch]:
    """One member ignores compactions, which no client notices."""
    original = Replica.update_membership

    def update_membership(self: Replica) -> None:
        original(self)
        if self.settings.name == "m1":
            self.store.compact = lambda revision: None  # type: ignore[method-assign] # the bug

    return [(Replica, "update_membership", update_membership)]
