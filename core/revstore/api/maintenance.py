"""etcdserverpb.Maintenance: alarms, status, hashes, snapshots, leadership, downgrade.

Invariants:

1. Hashes, snapshots and defragmentation run in short steps or on another thread, so
   that other requests continue.
2. With authentication enabled, Status and AlarmGET require any user, other methods the
   role root.
3. Responses of Defragment and MoveLeader have no header, as in etcd.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial

from revstore import errors
from revstore.api.downgrade import Downgrades
from revstore.api.messages import answer_to, identify, identify_admin, reply_after
from revstore.api.read_views import ReadViews
from revstore.api.snapshot_stream import SnapshotStreamer
from revstore.common.steps import within
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag, parse
from revstore.state.mvcc.hash_steps import hash_kv, hash_rows
from revstore.state.mvcc.hashing import HashResult

_parse_alarm = rpc_pb2.AlarmRequest.FromString
_parse_status = rpc_pb2.StatusRequest.FromString
_parse_defragment = rpc_pb2.DefragmentRequest.FromString
_parse_hash = rpc_pb2.HashRequest.FromString
_parse_hash_kv = rpc_pb2.HashKVRequest.FromString
_parse_move_leader = rpc_pb2.MoveLeaderRequest.FromString

_GET = rpc_pb2.AlarmRequest.GET
_CHANGES = (rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.AlarmRequest.DEACTIVATE)


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""
    views = ReadViews(replica)
    service = MaintenanceService(replica, views)
    unary = {
        "Alarm": service.alarm,
        "Status": service.status,
        "Defragment": service.defragment,
        "Hash": service.hash,
        "HashKV": service.hash_kv,
        "MoveLeader": service.move_leader,
        "Downgrade": Downgrades(replica).downgrade,
    }
    table = [
        Method(
            path=f"/etcdserverpb.Maintenance/{name}",
            kind=MethodKind.UNARY,
            unary=function,
        )
        for name, function in unary.items()
    ]
    table.append(
        Method(
            path="/etcdserverpb.Maintenance/Snapshot",
            kind=MethodKind.SERVER_STREAM,
            stream=partial(SnapshotStreamer, replica, views),
        )
    )
    return table


class MaintenanceService:
    """The unary methods, as ``UnaryFunction``."""

    def __init__(self, replica: Replica, views: ReadViews) -> None:
        self._replica = replica
        self._views = views

    def alarm(self, call: Call, message: bytes) -> None:
        """Alarm."""
        replica = self._replica
        try:
            request = parse(_parse_alarm, message)
            if request.action == _GET:
                replica.auth.check_authenticated(identify(replica, call))
                replica.read(partial(self._alarms, call, int(request.alarm)))
                return
            info = identify_admin(replica, call)
            _check_alarm_change(request)
        except ApiError as error:
            call.fail(error)
            return
        done = answer_to(replica, call)
        replica.propose(int(Tag.ALARM), message, request, done, info)

    def _alarms(self, call: Call, alarm: int, error: ApiError | None) -> None:
        if error is not None:
            call.fail(error)
            return
        response = rpc_pb2.AlarmResponse(alarms=self._replica.alarms.members(alarm))
        call.reply(self._replica.header() + response.SerializeToString())

    def status(self, call: Call, message: bytes) -> None:
        """Status; local, also on a learner and without a leader."""
        replica = self._replica
        try:
            parse(_parse_status, message)
            replica.auth.check_authenticated(identify(replica, call))
        except ApiError as error:
            call.fail(error)
            return
        status = replica.status()
        response = rpc_pb2.StatusResponse(
            version=status.version,
            dbSize=status.db_size,
            leader=status.leader,
            raftIndex=status.raft_index,
            raftTerm=status.raft_term,
            raftAppliedIndex=status.raft_applied_index,
            errors=status.errors,
            dbSizeInUse=status.db_size_in_use,
            isLearner=status.is_learner,
            storageVersion=status.storage_version,
            dbSizeQuota=status.quota,
            downgradeInfo=rpc_pb2.DowngradeInfo(
                enabled=bool(status.downgrade_target),
                targetVersion=status.downgrade_target,
            ),
        )
        call.reply(replica.header() + response.SerializeToString())

    def defragment(self, call: Call, message: bytes) -> None:
        """Defragment, without interrupting the service."""
        try:
            parse(_parse_defragment, message)
            identify_admin(self._replica, call)
        except ApiError as error:
            call.fail(error)
            return
        self._replica.defragment(_empty_reply(call))

    def hash(self, call: Call, message: bytes) -> None:
        """Hash: checksum over all data of this member."""
        try:
            parse(_parse_hash, message)
            identify_admin(self._replica, call)
        except ApiError as error:
            call.fail(error)
            return
        self._views.open(call, partial(self._hash_snapshot, call))

    def _hash_snapshot(self, call: Call, snapshot: Snapshot | ApiError) -> None:
        if isinstance(snapshot, ApiError):
            call.fail(snapshot)
            return
        cleanup = ExitStack()
        cleanup.callback(self._views.close, snapshot)
        steps = within(cleanup, hash_rows(snapshot))
        reply_after(self._replica, call, steps, self._hash_response)

    def _hash_response(self, crc: int) -> list[bytes]:
        response = rpc_pb2.HashResponse(hash=crc)
        return [self._replica.header(), response.SerializeToString()]

    def hash_kv(self, call: Call, message: bytes) -> None:
        """HashKV: etcd's checksum of the key space at a revision."""
        try:
            request = parse(_parse_hash_kv, message)
            identify_admin(self._replica, call)
            job = self._replica.store.hash_kv_job(request.revision)
        except ApiError as error:
            call.fail(error)
            return

        reply_after(self._replica, call, hash_kv(job), self._hash_kv_response)

    def _hash_kv_response(self, result: HashResult) -> list[bytes]:
        response = rpc_pb2.HashKVResponse(
            hash=result.hash,
            compact_revision=result.compact_revision,
            hash_revision=result.hash_revision,
        )
        return [self._replica.header(), response.SerializeToString()]

    def move_leader(self, call: Call, message: bytes) -> None:
        """MoveLeader; only the leader can."""
        replica = self._replica
        try:
            request = parse(_parse_move_leader, message)
            identify_admin(replica, call)
            if not replica.is_leader:
                raise errors.NOT_LEADER.fresh()
            voters = {member.ID for member in replica.members() if not member.isLearner}
            if request.targetID not in voters:
                raise errors.BAD_LEADER_TRANSFEREE.fresh()
        except ApiError as error:
            call.fail(error)
            return
        if request.targetID == replica.member_id:
            call.reply(b"")
        else:
            replica.transfer_leader(request.targetID, _empty_reply(call))


def _check_alarm_change(request: rpc_pb2.AlarmRequest) -> None:
    """Reject unknown alarms and actions."""
    if request.action not in _CHANGES:
        text = (
            f"revstore: unknown alarm action {int(request.action)}; "
            "use GET (0), ACTIVATE (1) or DEACTIVATE (2)"
        )
        raise ApiError(errors.Code.INVALID_ARGUMENT, text)
    if request.alarm not in rpc_pb2.AlarmType.values():
        text = (
            f"revstore: unknown alarm type {int(request.alarm)}; "
            "use NOSPACE (1) or CORRUPT (2)"
        )
        raise ApiError(errors.Code.INVALID_ARGUMENT, text)


def _empty_reply(call: Call) -> Callable[[ApiError | None], None]:
    def done(error: ApiError | None) -> None:
        if error is not None:
            call.fail(error)
        else:
            call.reply(b"")

    return done
