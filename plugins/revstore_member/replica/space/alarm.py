"""The member's own NOSPACE alarm."""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.components import Events
from revstore_member.replica.mode import Mode
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.quota import Space
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

OnRejected = Callable[[ApiError], None]


class SpaceAlarm:
    """Fails the writes that have no room."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        member_id: int,
        space: Space,
        alarms: Alarms,
        events: Events,
        proposer: Proposer,
    ) -> None:
        self._settings = settings
        self._mode = mode
        self._member_id = member_id
        self._space = space
        self._alarms = alarms
        self._events = events
        self._proposer = proposer
        self._waiting_for_alarm: list[OnRejected] = []

    def reject(self, fail: OnRejected) -> None:
        """Fail the write that ``Space.has_space`` has just refused.

        As in etcd, a server first raises its NOSPACE alarm, so that a client that gets
        the error can see it.
        """
        if not self._mode.raises_space_alarm:
            fail(self._space.refusal.fresh())
            self._events.write_refused.notify()
            return
        raised = self._alarms.members(rpc_pb2.NOSPACE)
        if any(alarm.memberID == self._member_id for alarm in raised):
            fail(errors.NO_SPACE.fresh())
            return
        self._waiting_for_alarm.append(fail)
        if len(self._waiting_for_alarm) > 1:
            return
        LOG.warn(
            "database space exceeded; compact, defragment, then clear the alarm",
            quota_bytes=self._settings.quota_bytes,
        )
        request = rpc_pb2.AlarmRequest(
            action="ACTIVATE", memberID=self._member_id, alarm="NOSPACE"
        )
        self._proposer.propose_internal(Tag.ALARM, request, self._on_alarm)

    def _on_alarm(self, result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            LOG.warn("failed to raise the NOSPACE alarm", error=result.message)
        waiting, self._waiting_for_alarm = self._waiting_for_alarm, []
        for fail in waiting:
            fail(errors.NO_SPACE.fresh())
