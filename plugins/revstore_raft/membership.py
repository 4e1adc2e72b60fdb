"""Validation and encoding of membership changes (thesis, chapter 4)."""

from __future__ import annotations

import copy
from collections.abc import Sequence

from google.protobuf.message import DecodeError

from revstore.errors import CorruptionError, InvariantViolation, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from revstore.proto import raft_pb2
from revstore.types import ConfState, EntryType
from revstore_raft.progress import Inflights, Progress
from revstore_raft.tracker import Membership

Result = tuple[Membership, dict[int, Progress]]


class InvalidChangeError(UsageError):
    """The change is not valid for the current membership."""


class Changer:
    """Computes the result of a single change, or raises InvalidChangeError.

    It works on copies, so a rejected change has no effect. Steps are idempotent.
    """

    def __init__(
        self,
        membership: Membership,
        progress: dict[int, Progress],
        last_index: int,
        window: tuple[int, int],
    ) -> None:
        """``window`` holds the ``Inflights`` limits for new members."""
        self._current = membership
        self._incoming = set(membership.incoming)
        self._outgoing = set(membership.outgoing)
        self._learners = set(membership.learners)
        self._learners_next = set(membership.learners_next)
        self._auto_leave = membership.auto_leave
        self._progress = {member: copy.copy(item) for member, item in progress.items()}
        self._last_index = last_index
        self._window = window

    def apply(self, change: ConfChange) -> Result:
        if leaves_joint(change):
            return self.leave_joint()
        # Multi-step changes always use joint consensus, even when it is not needed.
        if change.transition == ConfChangeTransition.AUTO and len(change.changes) == 1:
            return self.simple(change.changes)
        auto_leave = change.transition != ConfChangeTransition.JOINT_EXPLICIT
        return self.enter_joint(auto_leave, change.changes)

    def simple(self, steps: Sequence[ConfChangeSingle]) -> Result:
        """Change at most one voter, without joint consensus."""
        if self._outgoing:
            raise InvalidChangeError("can't apply simple config change in joint config")
        self._apply(steps)
        # Every old quorum must overlap every new one, which is only guaranteed if at
        # most one voter changes (thesis, section 4.1).
        if len(self._incoming ^ self._current.incoming) > 1:
            raise InvalidChangeError(
                "more than one voter changed without entering joint config"
            )
        return self._result()

    def enter_joint(
        self, auto_leave: bool, steps: Sequence[ConfChangeSingle]
    ) -> Result:
        """Make the current voters the outgoing configuration (thesis, section 4.3)."""
        if self._outgoing:
            raise InvalidChangeError("config is already joint")
        if not self._incoming:
            # The first members must be added by simple changes.
            raise InvalidChangeError("can't make a zero-voter config joint")
        self._outgoing = set(self._incoming)
        self._apply(steps)
        self._auto_leave = auto_leave
        return self._result()

    def leave_joint(self) -> Result:
        if not self._outgoing:
            raise InvalidChangeError("can't leave a non-joint config")
        for member in self._learners_next:
            self._learners.add(member)
            self._progress[member].learner = True
        self._learners_next.clear()
        for member in self._outgoing - self._incoming - self._learners:
            del self._progress[member]
        self._outgoing.clear()
        self._auto_leave = False
        return self._result()

    def _apply(self, steps: Sequence[ConfChangeSingle]) -> None:
        for step in steps:
            member = step.node_id
            # A shell cancels a committed change by setting its member ID to 0.
            if member == 0:
                continue
            if step.type == ConfChangeType.ADD_NODE:
                self._make_voter(member)
            elif step.type == ConfChangeType.ADD_LEARNER_NODE:
                self._make_learner(member)
            elif step.type == ConfChangeType.REMOVE_NODE:
                self._remove(member)
        if not self._incoming:
            raise InvalidChangeError("removed all voters")

    def _make_voter(self, member: int) -> None:
        progress = self._progress.get(member)
        if progress is None:
            self._add(member, learner=False)
        else:
            progress.learner = False
        self._learners.discard(member)
        self._learners_next.discard(member)
        self._incoming.add(member)

    def _make_learner(self, member: int) -> None:
        progress = self._progress.get(member)
        if progress is None:
            self._add(member, learner=True)
            self._learners.add(member)
            return
        if progress.learner:
            return
        self._remove(member)
        self._progress[member] = progress
        # A demoted voter keeps its vote in the outgoing configuration.
        if member in self._outgoing:
            self._learners_next.add(member)
        else:
            progress.learner = True
            self._learners.add(member)

    def _remove(self, member: int) -> None:
        self._incoming.discard(member)
        self._learners.discard(member)
        self._learners_next.discard(member)
        # Keep tracking an outgoing voter's progress until joint consensus ends.
        if member not in self._outgoing:
            self._progress.pop(member, None)

    def _add(self, member: int, learner: bool) -> None:
        # Probe at the end of the log first. The rejection contains the member's last
        # index, which is usually 0.
        progress = Progress(max(self._last_index, 1), Inflights(*self._window), learner)
        # Mark it as active, or the leader could step down at the next quorum check,
        # before the new member can respond.
        progress.recent_active = True
        self._progress[member] = progress

    def _result(self) -> Result:
        membership = Membership(
            frozenset(self._incoming),
            frozenset(self._outgoing),
            frozenset(self._learners),
            frozenset(self._learners_next),
            self._auto_leave,
        )
        _check_invariants(membership, self._progress)
        return membership, self._progress


def _check_invariants(membership: Membership, progress: dict[int, Progress]) -> None:
    """Check the invariants documented on ``Membership`` and ``Tracker``."""
    voters = membership.incoming | membership.outgoing
    learners = membership.learners
    problem = ""
    if progress.keys() != voters | learners:
        problem = "members without progress, or progress without members"
    elif not membership.learners_next <= membership.outgoing:
        problem = "a pending learner is not an outgoing voter"
    elif learners & voters:
        problem = "a learner is a voter"
    elif {member for member, item in progress.items() if item.learner} != learners:
        problem = "progress and membership have different learners"
    elif not membership.outgoing and (
        membership.learners_next or membership.auto_leave
    ):
        problem = "leftover joint consensus state"
    if problem:
        raise InvariantViolation(f"{problem}: {membership}")


def leaves_joint(change: ConfChange) -> bool:
    return not change.changes and change.transition == ConfChangeTransition.AUTO


def restore(state: ConfState, last_index: int, window: tuple[int, int]) -> Result:
    """Rebuild a snapshot's membership step by step. Raises: InvalidChangeError."""

    def steps(kind: ConfChangeType, members: Sequence[int]) -> list[ConfChangeSingle]:
        return [ConfChangeSingle(kind, member) for member in members]

    added = [
        *steps(ConfChangeType.ADD_NODE, state.voters),
        *steps(ConfChangeType.ADD_LEARNER_NODE, state.learners),
        *steps(ConfChangeType.ADD_LEARNER_NODE, state.learners_next),
    ]
    result: Result = (Membership(), {})
    if not state.voters_outgoing:
        for step in added:
            result = Changer(*result, last_index, window).simple([step])
    else:
        for step in steps(ConfChangeType.ADD_NODE, state.voters_outgoing):
            result = Changer(*result, last_index, window).simple([step])
        removed = steps(ConfChangeType.REMOVE_NODE, state.voters_outgoing)
        result = Changer(*result, last_index, window).enter_joint(
            state.auto_leave, [*removed, *added]
        )
    expected = ConfState(
        tuple(sorted(state.voters)),
        tuple(sorted(state.learners)),
        tuple(sorted(state.voters_outgoing)),
        tuple(sorted(state.learners_next)),
        state.auto_leave,
    )
    if result[0].conf_state() != expected:
        raise InvalidChangeError(f"invalid membership {state}")
    return result


def encode_change(change: ConfChange) -> tuple[EntryType, bytes]:
    """Return the entry type and data. Like etcd, use the V1 format where possible."""
    if len(change.changes) == 1 and change.transition == ConfChangeTransition.AUTO:
        return EntryType.CONF_CHANGE, encode_v1(change.changes[0], change.context)
    return EntryType.CONF_CHANGE_V2, encode_v2(change)


def encode_v1(step: ConfChangeSingle, context: bytes = b"") -> bytes:
    return raft_pb2.ConfChange(
        id=0,
        type=raft_pb2.ConfChangeType.Name(step.type),
        node_id=step.node_id,
        context=context or None,
    ).SerializeToString()


def encode_v2(change: ConfChange) -> bytes:
    return raft_pb2.ConfChangeV2(
        transition=raft_pb2.ConfChangeTransition.Name(change.transition),
        changes=[
            raft_pb2.ConfChangeSingle(
                type=raft_pb2.ConfChangeType.Name(step.type), node_id=step.node_id
            )
            for step in change.changes
        ],
        context=change.context or None,
    ).SerializeToString()


def decode_change(kind: EntryType, data: bytes) -> ConfChange:
    """Decode a change; empty V2 data means "leave joint". Raises: CorruptionError."""
    try:
        if kind is EntryType.CONF_CHANGE:
            parsed = raft_pb2.ConfChange.FromString(data)
            step = ConfChangeSingle(ConfChangeType(parsed.type), parsed.node_id)
            return ConfChange((step,), context=parsed.context)
        parsed_v2 = raft_pb2.ConfChangeV2.FromString(data)
        steps = [
            ConfChangeSingle(ConfChangeType(step.type), step.node_id)
            for step in parsed_v2.changes
        ]
        transition = ConfChangeTransition(parsed_v2.transition)
        return ConfChange(tuple(steps), transition, parsed_v2.context)
    except (DecodeError, ValueError) as exc:
        raise CorruptionError(f"cannot decode membership change: {exc}") from exc
