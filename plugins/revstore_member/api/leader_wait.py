"""Holds the calls that need a leader while there is none, as etcd does.

Invariants:

1. A call waits before any part of it has run, and is resumed once at most.
2. A call that times out here, or whose client has gone, never runs.
3. The waiting calls take ``WAITING_BYTES_MAX`` at most. Further ones do not wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common import logs
from revstore.common.call_metadata import FAIL_FAST
from revstore.interfaces.transport import Call
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.proto import rpc_pb2
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import OnFinished

LOG = logs.get(__name__)

WAITING_BYTES_MAX = 128 << 20
CALL_OVERHEAD_BYTES = 4096
"""Added to the size of each request, for the objects of its call."""
POLL_S = 0.1
"""The time between checks for timeouts, and for clients that have gone."""
CALLS_PER_TURN = 256
"""The calls that one loop iteration resumes or times out."""

NEEDS_LEADER = (
    "/etcdserverpb.KV/",
    "/etcdserverpb.Auth/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Downgrade",
    "/v3lockpb.",
    "/v3electionpb.",
)
"""Prefixes of paths. Renewals and TTL queries wait in ``serving.forwarding`` instead."""


def needs_leader(path: str, message: bytes) -> bool:
    """Return whether only a member with a leader can serve a request."""
    return path.startswith(NEEDS_LEADER) and not _is_served_locally(path, message)


def _is_served_locally(path: str, message: bytes) -> bool:
    method = path.rpartition("/")[2]
    try:
        if method in ("Range", "RangeStream"):
            return rpc_pb2.RangeRequest.FromString(message).serializable
        if method == "Txn":
            txn = rpc_pb2.TxnRequest.FromString(message)
            ops = (*txn.success, *txn.failure)
            return all(op.request_range.serializable for op in ops)
        if method == "MemberList":
            return not rpc_pb2.MemberListRequest.FromString(message).linearizable
    except DecodeError:
        return True  # The service rejects it.
    return False


class _Waiting(NamedTuple):
    call: Call
    size: int
    deadline: float
    resume: OnFinished


class LeaderWait:
    """The calls that wait for a leader, in order of arrival."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._waiting: deque[_Waiting] = deque()
        self._bytes = 0
        self._is_polling = False
        self._is_closed = False
        replica.leadership.leader_found.add(self._wake)

    def applies(self, metadata: Mapping[str, str]) -> bool:
        """Return whether there is no leader, and a caller is willing to wait for one."""
        fails_fast = "true" in (metadata.get("hasleader"), metadata.get(FAIL_FAST))
        return not fails_fast and not self._is_over()

    def hold(self, call: Call, message: bytes, resume: OnFinished) -> None:
        """Call ``resume(None)`` once there is a leader, or ``resume`` with an error."""
        size = len(message) + CALL_OVERHEAD_BYTES
        size += sum(map(len, call.metadata().values()))
        if self._bytes + size > WAITING_BYTES_MAX:
            resume(errors.NO_LEADER)
            return
        self._bytes += size
        deadline = self._replica.request_deadline()
        self._waiting.append(_Waiting(call, size, deadline, resume))
        self._keep_polling()

    def close(self) -> None:
        """Let no call wait any longer, so that its client can try another member."""
        self._is_closed = True
        self._wake()

    def _is_over(self) -> bool:
        return bool(self._replica.leader) or self._replica.stopped or self._is_closed

    def _wake(self) -> None:
        if self._waiting:
            self._replica.schedule(self._take_turn)

    def _keep_polling(self) -> None:
        if self._waiting and not self._is_polling:
            self._is_polling = True
            self._replica.schedule(self._poll, POLL_S)

    def _poll(self) -> None:
        self._is_polling = False
        self._make_room()
        self._take_turn()
        self._keep_polling()

    def _take_turn(self) -> None:
        now = self._replica.clock.now()
        for _ in range(CALLS_PER_TURN):
            if not self._waiting:
                return
            is_late = self._waiting[0].deadline <= now
            if not is_late and not self._is_over():
                return
            self._end(self._waiting.popleft(), is_late)
        self._wake()

    def _end(self, waiting: _Waiting, is_late: bool) -> None:
        self._bytes -= waiting.size
        if waiting.call.cancelled():
            return
        try:
            waiting.resume(errors.TIMEOUT if is_late else None)
        except Exception:
            # As under a transport (T-05), this fails one call and not the member.
            LOG.exception("unhandled exception in a call that waited for a leader")
            waiting.call.fail(INTERNAL_ERROR)

    def _make_room(self) -> None:
        """Drop the calls whose clients have gone, if room is getting scarce."""
        if 2 * self._bytes > WAITING_BYTES_MAX:
            self._waiting = deque(w for w in self._waiting if not w.call.cancelled())
            self._bytes = sum(waiting.size for waiting in self._waiting)
