"""Raises the member's NOSPACE alarm, and clears it once there is room again.

An operator can raise the same alarm with the same request, so the log does not tell whose
it is. The member therefore writes a ``Claim`` before it proposes the alarm, and clears
only an alarm that it has claimed. Both are ordinary requests, which etcd applies too.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf

import msgspec
from msgspec.structs import replace

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, StorageError
from revstore.interfaces.ports import Clock
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.components import Events
from revstore_member.replica.damage.files import Files
from revstore_member.replica.member_state import ApplyProgress, ConsensusView
from revstore_member.replica.mode import Mode
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.quota import Space
from revstore_member.replica.startup.layout import NOSPACE
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.requests import OnApplied, Tag

LOG = logs.get(__name__)

HOLD_S, HOLD_MAX_S = 1.0, 60.0
"""The room must last this long. The time doubles whenever the alarm returns quickly."""
RETRY_S = 1.0
WARNINGS = {
    "quota": "database space exceeded; delete keys and compact, or raise "
    "--quota-backend-bytes",
    "disk": "database space exceeded, because the disk is full apart from a reserve; "
    "delete keys and compact, or free up space on the disk",
}

OnRejected = Callable[[ApiError], None]


class Claim(msgspec.Struct, frozen=True):
    """The note ``nospace.json``: this member has proposed its alarm."""

    after_index: int = 0
    """The applied index at that time. Requests up to it are about earlier alarms."""
    refused_bytes: int = 0
    """The write that did not fit."""
    proposals: int = 1
    """A member that cannot apply entries repeats its request, and all may be logged."""


class SpaceAlarm:
    """Fails the writes that have no room."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        member_id: int,
        clock: Clock,
        notes: Files | None,
        space: Space,
        alarms: Alarms,
        events: Events,
        view: ConsensusView,
        progress: ApplyProgress,
        proposer: Proposer,
        reads: Reads,
        is_taking_snapshot: Callable[[], bool],
        is_making_room: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._mode = mode
        self._member_id = member_id
        self._clock = clock
        self._notes = notes
        self._space = space
        self._alarms = alarms
        self._events = events
        self._view = view
        self._progress = progress
        self._proposer = proposer
        self._reads = reads
        self._is_taking_snapshot = is_taking_snapshot
        self._is_making_room = is_making_room
        self._waiting_for_alarm: list[OnRejected] = []
        self._is_raising = False
        self._raise_at = 0.0
        """The earliest time for another attempt without a client's write."""
        self._is_releasing = False
        self._release_at = inf
        """When to end the claim, unless the reason for that passes first."""
        self._hold_s = HOLD_S
        self._cleared_at = -inf
        self._claim = claim = _read_claim(notes)
        self._unseen = 0
        """How many of this member's proposals of the alarm may still be applied."""
        if claim is not None:
            has_seen_one = self.is_raised and progress.applied > claim.after_index
            self._unseen = claim.proposals - has_seen_one
        events.alarm_applied.add(self._on_applied)

    @property
    def is_raised(self) -> bool:
        """True while there is a NOSPACE alarm in this member's name."""
        return self._alarms.is_active(self._member_id, rpc_pb2.NOSPACE)

    def room_to_clear(self) -> float:
        """Return the room that ends this member's own alarm, or 0 if it has none."""
        if self._claim is None or not self.is_raised:
            return 0
        limit = self._space.room().limit
        return self._space.ample_room_bytes(self._claim.refused_bytes, limit)

    def reject(self, fail: OnRejected) -> None:
        """Fail the write that ``Space.has_space`` has just refused.

        As in etcd, a server first raises its NOSPACE alarm, so that a client that gets
        the error can see it.
        """
        if not self._mode.raises_space_alarm:
            fail(self._space.refusal.fresh())
            self._events.write_refused.notify()
        elif self.is_raised:
            fail(errors.NO_SPACE.fresh())
        else:
            self._waiting_for_alarm.append(fail)
            self._raise(self._space.refused_bytes)

    def tick(self, now: float) -> None:
        """Raise the alarm at the reserve, or end the claim if that is due."""
        if not self._mode.raises_space_alarm or not self._view.leader:
            return
        # No client need write through this member, so it cannot wait for a refusal.
        if self._is_at_reserve() and not self.is_raised and now >= self._raise_at:
            self._raise(0)
        if not self._may_release():
            self._release_at = inf
        elif self._release_at == inf:
            # Without an alarm, the proposal was probably lost, but may still arrive.
            lost_s = self._settings.request_timeout_s
            self._release_at = now + (self._hold_s if self.is_raised else lost_s)
        elif now >= self._release_at and not self._is_releasing:
            self._is_releasing = True
            # An operator may have taken the alarm over in an entry that we still lack.
            self._reads.read(self._on_caught_up)

    # ----- raising

    def _is_at_reserve(self) -> bool:
        if self._is_making_room():
            return False  # The writes of all members wait instead.
        # A snapshot takes its space only for a moment, or is rejected.
        return self._space.disk_room_bytes() < 0 and not self._is_taking_snapshot()

    def _raise(self, refused_bytes: int) -> None:
        if self._is_raising:
            return
        self._is_raising = True
        self._release_at = inf
        if self._claim is None:
            is_back = self._clock.now() < self._cleared_at + HOLD_MAX_S
            self._hold_s = min(2 * self._hold_s, HOLD_MAX_S) if is_back else HOLD_S
            self._set_claim(Claim(self._progress.applied, refused_bytes))
        else:
            self._set_claim(replace(self._claim, proposals=self._claim.proposals + 1))
        LOG.warn(
            f"{WARNINGS[self._space.room().limit]}; writes then resume by themselves",
            quota_bytes=self._settings.quota_bytes,
        )
        self._unseen += 1
        self._propose("ACTIVATE", self._on_raised)

    def _on_raised(self, result: ApplyResult | ApiError) -> None:
        self._is_raising = False
        if isinstance(result, ApiError):
            self._raise_at = self._clock.now() + RETRY_S
            LOG.warn("failed to raise the NOSPACE alarm", error=result.message)
        waiting, self._waiting_for_alarm = self._waiting_for_alarm, []
        for fail in waiting:
            fail(errors.NO_SPACE.fresh())

    # ----- clearing

    def _may_release(self) -> bool:
        if self._claim is None or self._is_raising or self._is_taking_snapshot():
            return False
        if not self.is_raised:
            return True
        return self._space.has_ample_room(self._claim.refused_bytes)

    def _on_caught_up(self, error: ApiError | None) -> None:
        if error is not None or not self._may_release():
            self._end_release()
        elif self.is_raised:
            self._propose("DEACTIVATE", self._on_cleared)
        else:
            self._set_claim(None)
            self._end_release()

    def _on_cleared(self, result: ApplyResult | ApiError) -> None:
        self._end_release()
        if isinstance(result, ApiError):
            LOG.warn("failed to clear the NOSPACE alarm", error=result.message)
            return
        LOG.info("cleared the NOSPACE alarm, because there is room again")
        self._cleared_at = self._clock.now()
        if not self._is_raising and not self.is_raised:
            self._set_claim(None)

    def _end_release(self) -> None:
        self._is_releasing = False
        self._release_at = inf

    # ----- the claim

    def _on_applied(self, request: rpc_pb2.AlarmRequest) -> None:
        """End the claim if the alarm was cleared, or an operator has raised it too."""
        if self._claim is None or self._progress.applied <= self._claim.after_index:
            return
        if request.memberID != self._member_id or request.alarm != rpc_pb2.NOSPACE:
            return
        if request.action not in (request.ACTIVATE, request.DEACTIVATE):
            return
        if not self._unseen:
            self._set_claim(None)
        elif request.action == request.ACTIVATE:
            self._unseen -= 1

    def _set_claim(self, claim: Claim | None) -> None:
        if claim == self._claim:
            return
        self._claim = claim
        if claim is None:
            self._unseen = 0
        if self._notes is None:
            return
        note = None if claim is None else msgspec.json.encode(claim)
        try:
            self._notes.write_note(NOSPACE, note)
        except StorageError as exc:
            # A full disk usually still takes the empty file, which counts as a claim.
            LOG.warn("failed to write a file", error=f"{exc}")

    def _propose(self, action: str, done: OnApplied) -> None:
        request = rpc_pb2.AlarmRequest(
            action=action, memberID=self._member_id, alarm="NOSPACE"
        )
        self._proposer.propose_internal(Tag.ALARM, request, done)


def _read_claim(notes: Files | None) -> Claim | None:
    note = None if notes is None else notes.read_note(NOSPACE)
    if note is None:
        return None
    with suppress(ValueError):
        return msgspec.json.decode(note, type=Claim)
    return Claim()
