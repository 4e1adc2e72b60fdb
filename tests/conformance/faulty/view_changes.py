"""Faulty consensus plugins: each one adds a known defect to Viewstamped Replication."""

from __future__ import annotations

from msgspec.structs import replace
from tests.support.plugins import viewstamped as protocol
from tests.support.plugins.registration import make_hook
from tests.support.plugins.viewstamped import Log, Viewstamped

from revstore.hookspecs import ConsensusPlugin
from revstore.interfaces.consensus import (
    ConfChangeType,
    MessageType,
    ProposalDropped,
    ReadState,
    Role,
)
from revstore.types import EntryType
from revstore_member.state.apply.cluster import decode_conf_change

# ----- messages


class SendsLocalType(Viewstamped):
    """Uses a message type that members drop."""

    def message(self, kind, to, **fields):
        is_mapped = kind is protocol.COMMIT_OK
        return super().message(MessageType.BEAT if is_mapped else kind, to, **fields)


class OmitsLogId(Viewstamped):
    """Leaves ``vote`` empty, so real members would ignore its view changes."""

    def message(self, kind, to, **fields):
        return replace(super().message(kind, to, **fields), vote=0)


class SendsNegativeNumber(Viewstamped):
    """Marks an unused field with -1, which arrives as another number."""

    def message(self, kind, to, **fields):
        return super().message(kind, to, **{"log_term": -1, **fields})


class CheckpointHasNoView(Viewstamped):
    """Sends a SNAP without a term, which real members never transfer."""

    def message(self, kind, to, **fields):
        message = super().message(kind, to, **fields)
        return replace(message, term=0) if kind is protocol.CHECKPOINT else message


# ----- view changes


class JoinsBeforeSync(Viewstamped):
    """Offers its log before the new view is on its disk."""

    def promise(self, kind, to, **fields):
        is_early = kind is protocol.DO_VIEW_CHANGE and to != self.id
        (self.send if is_early else super().promise)(kind, to, **fields)


class CountsItselfBeforeSync(Viewstamped):
    """Starts a view that is not on its own disk yet."""

    def join(self, primary):
        super().join(primary)
        if self.role is Role.CANDIDATE:
            self.logs[self.id] = self.log.last()


class CountsRepeatedOffers(Viewstamped):
    """Counts DO_VIEW_CHANGE messages instead of their senders."""

    offers = 0

    def enter_view(self, view):
        super().enter_view(view)
        self.offers = 0

    def on_do_view_change(self, message):
        self.offers += 1
        super().on_do_view_change(message)

    def is_quorum(self, members):
        if members is self.logs:
            return 2 * self.offers > len(self.voters)
        return super().is_quorum(members)


class HalfIsQuorum(Viewstamped):
    """Takes half of an even number of voters for a quorum."""

    def is_quorum(self, members):
        return 2 * len(set(self.voters).intersection(members)) >= len(self.voters)


class PrefersLongestLog(Viewstamped):
    """Ignores the last normal view when it compares logs."""

    def on_do_view_change(self, message):
        if message.index <= self.log.last_index:
            message = replace(message, log_term=0)
        super().on_do_view_change(message)


class TruncatesForStateTransfer(Viewstamped):
    """Drops its uncommitted entries when it learns of a view, as the paper says."""

    def on_commit(self, message):
        if self.primary != message.sender:
            self.log.truncate(max(self.commit, self.log.delivered))
        super().on_commit(message)


class ResumesView(Viewstamped):
    """Continues as the primary after a restart, without its unsynced entries."""

    def __init__(self, start):
        super().__init__(start)
        if self.joined == self.id and self.log.last()[0] == self.view:
            self.start_view()


class IgnoresStrangers(Viewstamped):
    """Drops the messages of members that it has not heard of yet."""

    def step(self, message):
        if not self.voters or message.sender in self.voters:
            super().step(message)


# ----- replication


class AcksRepeatAtOnce(Viewstamped):
    """Acknowledges entries that it already has, while they are still being written."""

    def on_prepare(self, message):
        is_repeat = message.index + len(message.entries) <= self.verified
        if is_repeat and message.sender == self.primary:
            self.send(protocol.PREPARE_OK, self.primary, index=self.verified)
        super().on_prepare(message)


class CountsOwnUnsyncedCopy(Viewstamped):
    """Counts the primary's copy as soon as it is appended."""

    def maybe_commit(self):
        self.durable_on[self.id] = self.log.last_index
        super().maybe_commit()


class _TrustsOldSyncs(Log):
    def truncate(self, last_index):
        in_flight, self.in_flight = self.in_flight, ()
        super().truncate(last_index)
        self.in_flight = in_flight


class TrustsReplacedBatch(Viewstamped):
    """Takes the sync of replaced entries for that of their replacements."""

    def __init__(self, start):
        super().__init__(start)
        self.log = _TrustsOldSyncs(start)


class CommitsOlderViews(Viewstamped):
    """Commits whatever is on a quorum, before the view's first entry is."""

    def maybe_commit(self):
        first_index, self.first_index = self.first_index, 0
        super().maybe_commit()
        self.first_index = first_index


class CommitsUnverifiedEntries(Viewstamped):
    """Applies the primary's commit index to all of its log."""

    def follow(self, message):
        self.commit = max(self.commit, min(message.commit, self.log.last_index))
        super().follow(message)


class CommitsPastTheBatch(Viewstamped):
    """Takes one matching part of a backlog as proof that its whole log matches."""

    def on_prepare(self, message):
        if message.sender == self.primary and message.index <= self.verified:
            super().on_prepare(message)
            self.commit = max(self.commit, min(message.commit, self.log.last_index))
        else:
            super().on_prepare(message)


class AcceptsOlderView(Viewstamped):
    """Follows a deposed primary until the new one has been in touch."""

    def step(self, message):
        kind = message.type
        if kind is protocol.PREPARE and message.term < self.view and not self.primary:
            self.log.merge(message.entries)
            reply = self.message(protocol.PREPARE_OK, message.sender)
            index = message.index + len(message.entries)
            self.promises.append(replace(reply, term=message.term, index=index))
        else:
            super().step(message)


class CountsAcknowledgements(Viewstamped):
    """Takes a repeated acknowledgement for that of another backup."""

    def on_prepare_ok(self, message):
        if self.durable_on.get(message.sender, 0) == message.index:
            message = replace(message, sender=max(self.voters))
        super().on_prepare_ok(message)


class KeepsAcknowledgements(Viewstamped):
    """Remembers the backups' positions from the last view that it led."""

    def become(self, role, primary=0):
        durable_on = getattr(self, "durable_on", {})
        super().become(role, primary)
        self.durable_on = durable_on


class AsksOnlyOnce(Viewstamped):
    """Never repeats a request for missing entries."""

    def tick(self):
        asked_after = self.asked_after
        super().tick()
        self.asked_after = asked_after


class ForwardsAgain(Viewstamped):
    """Sends its last forwarded proposal to each new primary, unless it saw it commit."""

    forwarded = ()

    def request(self, entries):
        position = super().request(entries)
        self.forwarded = () if position else tuple(entries)
        return position

    def ready(self):
        ready = super().ready()
        if ready.committed:
            self.forwarded = ()
        if self.forwarded and ready.leader:
            super().request(self.forwarded)
        return ready


class _NoRoomForLargeEntries(Log):
    def batch_after(self, index):
        entries = super().batch_after(index)
        return [] if entries and len(entries[0].data) > 1 << 20 else entries


class SkipsLargeEntries(Viewstamped):
    """Never sends an entry that exceeds its size limit."""

    def __init__(self, start):
        super().__init__(start)
        self.log = _NoRoomForLargeEntries(start)

    def on_prepare(self, message):
        if message.entries:
            super().on_prepare(message)


# ----- reads


class JoinsRoundUnderWay(Viewstamped):
    """Lets a read share the round of an earlier one that is still waiting."""

    def on_read(self, message):
        if self.reads:
            self.reads.append((self.reads[-1][0], message.sender, message.context))
        else:
            super().on_read(message)


class IgnoresRounds(Viewstamped):
    """Takes any response for one to the latest round."""

    def on_commit_ok(self, message):
        super().on_commit_ok(replace(message, index=self.round))


class ReadsBeforeFirstCommit(Viewstamped):
    """Confirms reads before it knows how far its predecessor has committed."""

    def confirm_reads(self):
        first_index, self.first_index = self.first_index, 0
        super().confirm_reads()
        self.first_index = first_index


class OneResponseServesAllReads(Viewstamped):
    """Uses a read index for reads that began after it was requested."""

    def on_read_ok(self, message):
        if message.context in self.own_reads and self.role is not Role.LEADER:
            self.read_states += [ReadState(message.index, c) for c in self.own_reads]
            self.own_reads = []
        super().on_read_ok(message)


class NumbersReadsFromZero(Viewstamped):
    """Identifies reads by a counter, which starts over after a restart."""

    def __init__(self, start):
        super().__init__(start)
        self.contexts = []

    def read_index(self, context):
        super().read_index(b"%d" % len(self.contexts))
        self.contexts.append(context)

    def ready(self):
        ready = super().ready()
        states = [
            ReadState(state.index, self.contexts[int(state.context)])
            for state in ready.read_states
        ]
        dropped = [self.contexts[int(number)] for number in ready.dropped_reads]
        return replace(ready, read_states=tuple(states), dropped_reads=tuple(dropped))


class CountsRoundsOfOlderViews(Viewstamped):
    """Does not compare the view of a response to a round."""

    def step(self, message):
        if message.type is protocol.COMMIT_OK and message.term < self.view:
            message = replace(message, term=self.view)
        super().step(message)


# ----- checkpoints


class RestoresOldCheckpoint(Viewstamped):
    """Installs any checkpoint from its primary."""

    def on_checkpoint(self, message):
        if message.sender == self.source:
            self.restore(message.snapshot)
            self.commit = self.verified = message.snapshot.meta.index


class CheckpointDropsLog(Viewstamped):
    """Drops its log for a checkpoint that the log continues."""

    def on_checkpoint(self, message):
        if message.sender == self.source and message.snapshot.meta.index > self.commit:
            self.restore(message.snapshot)
            self.verified = 0
        super().on_checkpoint(message)


class CheckpointKeepsLongerLog(Viewstamped):
    """Takes a log that reaches a checkpoint's index for one that has its entry."""

    def restore(self, checkpoint):
        if checkpoint.meta.index > self.log.last_index:
            super().restore(checkpoint)


class CheckpointKeepsVoters(Viewstamped):
    """Ignores a checkpoint's membership, unless it has none."""

    def restore(self, checkpoint):
        voters = self.voters
        super().restore(checkpoint)
        self.voters = voters or self.voters


class WaitsForDeliveredCheckpoint(Viewstamped):
    """Never repeats a checkpoint that has arrived, although a crash can undo it."""

    def report_snapshot(self, member, ok):
        if not ok:
            super().report_snapshot(member, ok)


class CountsDeliveredCheckpoint(Viewstamped):
    """Takes a checkpoint's arrival for a copy of its whole log."""

    def report_snapshot(self, member, ok):
        super().report_snapshot(member, ok)
        if ok and self.role is Role.LEADER:
            self.durable_on[member] = self.log.last_index
            self.maybe_commit()


class RemembersFirstIndex(Viewstamped):
    """Looks up the start of its log only once per tick."""

    first_stored = 1 << 64

    def tick(self):
        self.first_stored = self.log.reader.first_index()
        super().tick()

    def send_entries(self, to, after):
        if (
            max(self.first_stored - 1, self.log.checkpoint_index)
            <= after
            < self.log.delivered
        ):
            self.log.reader.read(after + 1, after + 2)
        super().send_entries(to, after)


# ----- membership


class IgnoresUnappliedChanges(Viewstamped):
    """Changes the view with a membership that it knows to be outdated."""

    def has_change_up_to(self, index):
        return self.role is Role.LEADER and super().has_change_up_to(index)


class ChangesOnAppend(Viewstamped):
    """Uses the membership at the end of its log, and changes it right after a view starts."""

    @property
    def voters(self):
        voters = set(self.applied_voters)
        for entry in self.log.tail:
            if entry.type is not EntryType.NORMAL:
                (step,) = decode_conf_change(entry).changes
                is_removed = step.type is ConfChangeType.REMOVE_NODE
                (voters.discard if is_removed else voters.add)(step.node_id)
        return tuple(sorted(voters))

    @voters.setter
    def voters(self, voters):
        self.applied_voters = voters


class ForgetsInheritedChange(Viewstamped):
    """Only sees the pending changes of its own view."""

    def has_change_up_to(self, index):
        if self.role is not Role.LEADER:
            return super().has_change_up_to(index)
        own = [entry for entry in self.log.tail if entry.term == self.view]
        return bool(self.changes) or any(e.type is not EntryType.NORMAL for e in own)


class WaitsForLostChange(Viewstamped):
    """Rejects changes until its last one is applied, even if that was replaced."""

    is_changing = False

    def propose_conf_change(self, change):
        if self.is_changing:
            raise ProposalDropped("another membership change is pending")
        position = super().propose_conf_change(change)
        self.is_changing = True
        return position

    def apply_conf_change(self, change):
        self.is_changing = False
        return super().apply_conf_change(change)


class EmptyMembershipLeads(Viewstamped):
    """Starts a cluster of its own if no member contacts it in time."""

    def suspect(self, *, wants_to_lead):
        self.voters = self.voters or (self.id,)
        super().suspect(wants_to_lead=wants_to_lead)


class CountsRemovedMembers(Viewstamped):
    """Counts the responses of all members that it has ever heard from."""

    def reached_by_quorum(self, values):
        ordered = [*sorted(values.values(), reverse=True), *[0] * len(self.voters)]
        return ordered[len(self.voters) // 2]

    def broadcast(self, kind, **fields):
        for member in sorted({*self.voters, *self.heard_at} - {self.id}):
            self.send(kind, member, **fields)


class RemovedPrimaryReads(Viewstamped):
    """Reads without a round if there is one voter, even if that is another member."""

    has_led = False

    def start_view(self):
        super().start_view()
        self.has_led = True

    def read_index_now(self):
        is_settled = self.commit == self.log.last_index or self.id not in self.voters
        is_alone = self.has_led and len(self.voters) == 1
        return self.commit if is_alone and is_settled else None


class StaysInHandover(Viewstamped):
    """Never ends a handover that another member's view change has interrupted."""

    is_stuck = False

    def step(self, message):
        if self.successor and message.term > self.view:
            self.is_stuck = True
        super().step(message)

    def request(self, entries):
        if self.is_stuck and self.role is Role.LEADER:
            raise ProposalDropped("a handover is in progress")
        return super().request(entries)


revstore_register_consensus = make_hook(ConsensusPlugin, globals())
