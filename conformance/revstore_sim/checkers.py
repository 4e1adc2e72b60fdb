"""Safety checks that run continuously against every member.

The rules of the log are the conformance suite's ``SafetyRules``. The others need a real
member: its log's syncs, Raft's messages, and its store.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

from revstore.interfaces.consensus import (
    ConfChange,
    Message,
    MessageType,
    Persist,
    Ready,
    Role,
    Snapshot,
    Status,
)
from revstore.types import ConfState, Entry, Event
from revstore_conformance.consensus.safety import Rule, SafetyRules, is_quorum
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.agreement.differences import Matches, Values
from revstore_member.replica.replica import Replica
from revstore_sim.disk import SimulatedWal
from revstore_sim.journal import Journal
from revstore_sim.world import World

DIGESTS = "equal digests"
DURABLE_MESSAGES = "durable votes and acknowledgements"


class Observations:
    """The cluster-wide record against which each member is checked."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.journal = Journal(world)
        self.rules = SafetyRules(world.fail)
        self.votes: dict[str, dict[int, int]] = {}
        """Each member's vote, by term."""
        self.revisions: dict[int, int] = {}
        self.memberships: dict[int, ConfState] = {}
        """Keyed by applied index, like ``revisions``."""
        self.wals: dict[int, SimulatedWal] = {}
        self.wiped: set[int] = set()
        """Members that lost acknowledged data; a leader may still count them."""
        self._forgotten: dict[int, int] = {}
        """The last index that a leader may still count for a log that was set aside."""
        self.on_install: Callable[[int], None] = lambda member: None
        """Called when a member starts installing a snapshot."""
        self.on_change: Callable[[int, ConfChange], None] = lambda index, change: None
        """Called with a proposed change and its index. May raise ProposalDropped."""

    def forget(self, name: str, member: int) -> None:
        """Record that a member has set its log aside, and with it its promises."""
        self.votes.pop(name, None)
        if wal := self.wals.pop(member, None):
            last = max(wal.last_index(), self._forgotten.get(member, 0))
            self._forgotten[member] = last

    def is_durable(self, member: int, entry: Entry) -> bool:
        if member in self.wiped or entry.index <= self._forgotten.get(member, 0):
            return True
        wal = self.wals.get(member)
        if wal is None or wal.durable_index < entry.index:
            return False
        return wal.term(entry.index) in (None, entry.term)


class MessageChecker:
    """Checks nothing. It is for members whose history is not the cluster's."""

    def check_message(self, message: Message) -> None:
        """Check a message that is about to be sent."""


class MemberChecker(MessageChecker):
    """Hooks into a newly opened replica and checks everything it does."""

    def __init__(self, seen: Observations, name: str, replica: Replica) -> None:
        self._seen = seen
        self._rules = seen.rules
        self._world = seen.world
        self._name = name
        self._replica = replica
        self._status = replica.consensus.status
        assert isinstance(replica.wal, SimulatedWal)
        self._wal = seen.wals[replica.member_id] = replica.wal
        last = self._wal.last_index()
        self._terms = {last: self._wal.term(last)}
        self._commit_at_election: int | None = None
        """The commit index when elected; cleared by the leader's first commit."""
        self._new_membership: ConfState | None = None
        """The membership that takes effect with the entry being applied."""
        self._resume_at(replica.store.applied_index, self._status().conf_state)
        self._hook_consensus()
        self._hook_store()
        self._hook_digests()

    def _fail(self, checker: str, problem: str) -> NoReturn:
        self._world.fail(checker, f"{self._name} {problem}")

    # ----- messages

    def check_message(self, message: Message) -> None:
        """Outgoing messages reflect only durable state (C-01, C-02)."""
        durable = self._wal.durable_index
        if message.reject or not self._world.profile.is_raft:
            return
        if message.type is MessageType.VOTE:
            self._check_vote(message.term, message.sender)
        elif message.type is MessageType.VOTE_RESP:
            self._check_vote(message.term, message.to)
        elif message.type is MessageType.APP_RESP and message.index > durable:
            if message.term < self._wal.newest_state.term:
                # The entry was durable when the message was queued, but a newer leader
                # has since replaced it. That leader ignores messages from older terms.
                return
            problem = f"acknowledges {message.index}, but only {durable} is durable"
            self._fail(DURABLE_MESSAGES, problem)
        self._world.counters["checked: votes and acknowledgements"] += 1

    def _check_vote(self, term: int, candidate: int) -> None:
        votes = self._seen.votes.setdefault(self._name, {})
        if votes.setdefault(term, candidate) != candidate:
            self._fail(DURABLE_MESSAGES, f"votes twice in term {term}")
        state = self._wal.durable_state
        if (state.term, state.vote) != (term, candidate) and state.term <= term:
            problem = f"votes for {candidate:x} in term {term}; durable: {state}"
            self._fail(DURABLE_MESSAGES, problem)

    # ----- consensus

    def _hook_consensus(self) -> None:
        consensus = self._replica.consensus
        ready, apply_conf_change = consensus.ready, consensus.apply_conf_change
        propose_conf_change = consensus.propose_conf_change

        def reported_proposal(change: ConfChange) -> None:
            self._seen.on_change(self._status().last_index + 1, change)
            propose_conf_change(change)

        def checked_ready() -> Ready:
            result = ready()
            if result.role is Role.LEADER:
                self._check_election()
            if result.persist is not None:
                self._check_persist(result.persist)
            if result.committed:
                self._check_committed(result.committed)
            return result

        def checked_change(change: ConfChange) -> ConfState:
            self._new_membership = apply_conf_change(change)
            self._world.counters["membership changes applied"] += 1
            return self._new_membership

        consensus.propose_conf_change = reported_proposal  # type: ignore[method-assign] # hook
        consensus.ready = checked_ready  # type: ignore[method-assign] # hook
        consensus.apply_conf_change = checked_change  # type: ignore[method-assign] # hook

    def _check_election(self) -> None:
        term = self._status().term
        if self._rules.leaders.get(term) != self._name:
            self._world.counters.update(
                ["elections won", "checked: terms with a leader"]
            )
            self._world.trace(self._name, f"leads term {term}")
        self._rules.check_leader(self._name, term)
        # Another protocol may complete its log, or commit old entries, in other ways.
        if self._world.profile.is_raft:
            self._world.counters["checked: logs of new leaders"] += 1
            self._rules.check_complete(self._name, term, self._has)
            self._commit_at_election = self._status().commit

    def _has(self, entry: Entry) -> bool:
        """Return True if the entry is in the log, or in the state before it."""
        wal = self._wal
        return entry.index < wal.first_index() or wal.term(entry.index) == entry.term

    def _check_persist(self, persist: Persist) -> None:
        if persist.snapshot is not None:
            self._terms = {persist.snapshot.meta.index: persist.snapshot.meta.term}
            self._world.counters["snapshots received"] += 1
            self._seen.on_install(self._replica.member_id)
        if entries := persist.entries:
            self._world.counters["checked: entries appended"] += len(entries)
            # The previous term may be unknown after a snapshot or a restart.
            previous_term = self._terms.get(entries[0].index - 1)
            self._rules.check_appended(self._name, entries, previous_term)
            self._terms.update((entry.index, entry.term) for entry in entries)

    def _check_committed(self, entries: Sequence[Entry]) -> None:
        status = self._status()
        if status.role is Role.LEADER:
            self._check_first_commit(status)
            self._check_durable(status.conf_state, entries[-1])
        for entry in entries:
            self._rules.check_committed(self._name, entry)
        self._rules.require_after(status.term, entries[-1])

    def _check_first_commit(self, status: Status) -> None:
        """A leader's first commit is from its own term (section 5.4.2, figure 8)."""
        start = self._commit_at_election
        if start is None or status.commit <= start:
            return
        self._commit_at_election = None
        self._world.counters["checked: first commits of a term"] += 1
        if (term := self._wal.term(status.commit)) not in (None, status.term):
            problem = f"commits {status.commit} from term {term} in term {status.term}"
            self._fail("commit rule", problem)

    def _check_durable(self, conf: ConfState, entry: Entry) -> None:
        """A leader commits only entries that are durable on a quorum (C-04)."""
        self._world.counters["checked: commits durable"] += 1
        voters = {*conf.voters, *conf.voters_outgoing}
        holders = {voter for voter in voters if self._seen.is_durable(voter, entry)}
        if voters and not is_quorum(conf, holders):
            copies = f"{len(holders)} of {len(voters)} copies"
            self._fail("commit durability", f"commits {entry.index} with {copies}")

    # ----- the state machine

    def _hook_store(self) -> None:
        replica, world = self._replica, self._world
        store, hub, snapshots = replica.store, replica.hub, replica.snapshots
        set_applied, notify, adopt = store.set_applied, hub.notify, snapshots.adopt
        apply_all = replica.machine.apply_all
        runs: list[list[Any]] = []  # The results of a run that has no index yet.

        def counted_run(tag: int, requests: Any, info: Any, results: list[Any]) -> None:
            runs[:] = [results]
            apply_all(tag, requests, info, results)

        def checked_applied(index: int, term: int) -> None:
            set_applied(index, term)
            self._check_applied(index, store.revision, len(runs.pop()) if runs else 1)

        def checked_notify(events: Sequence[Event]) -> None:
            self._seen.journal.record(self._name, events)
            notify(events)

        def checked_adopt(snapshot: Snapshot) -> None:
            adopt(snapshot)
            index = snapshot.meta.index
            world.counters["snapshots installed"] += 1
            world.trace(self._name, f"installed a snapshot at {index}")
            self._resume_at(index, replica.cluster.conf_state() or ConfState())

        replica.machine.apply_all = counted_run  # type: ignore[method-assign] # hook
        store.set_applied = checked_applied  # type: ignore[method-assign] # hook
        hub.notify = checked_notify  # type: ignore[method-assign] # hook
        snapshots.adopt = checked_adopt  # type: ignore[method-assign] # hook

    def _hook_digests(self) -> None:
        """No member ever reports that its data differs from a peer's."""
        differences = self._replica.components.find(DigestCheck).differences
        record = differences.record

        def checked_record(
            index: int, results: Mapping[int, Matches], values: Mapping[int, Values]
        ) -> None:
            record(index, results, values)
            self._world.counters["checked: digests compared"] += len(results)
            if differences.odd_members:
                self._fail(DIGESTS, f"reports a difference at entry {index}: {results}")

        differences.record = checked_record  # type: ignore[method-assign] # hook

    def _resume_at(self, index: int, conf: ConfState) -> None:
        """Check the state at ``index`` after a restart or a snapshot install."""
        self._applied = index
        self._new_membership = None
        if index in self._seen.revisions:
            self._check_revision(index, self._replica.store.revision)
        if changes := [i for i in self._seen.memberships if i <= index]:
            self._check_membership(max(changes), conf)

    def _check_applied(self, index: int, revision: int, count: int) -> None:
        """Entries are applied in order, with the same result on every member."""
        self._world.counters["checked: entries applied"] += count
        if index != self._applied + count:
            self._fail(
                Rule.STATE_MACHINE_SAFETY,
                f"applies entry {index} after {self._applied}",
            )
        self._applied = index
        self._check_revision(index, revision)
        if self._new_membership is not None:
            self._check_membership(index, self._new_membership)
            self._new_membership = None

    def _check_revision(self, index: int, revision: int) -> None:
        if (expected := self._seen.revisions.setdefault(index, revision)) != revision:
            problem = f"has revision {revision} at entry {index}, not {expected}"
            self._fail(Rule.STATE_MACHINE_SAFETY, problem)

    def _check_membership(self, index: int, conf: ConfState) -> None:
        if (expected := self._seen.memberships.setdefault(index, conf)) != conf:
            self._fail(
                Rule.STATE_MACHINE_SAFETY,
                f"has {conf} at entry {index}, not {expected}",
            )
