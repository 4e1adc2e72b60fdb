"""The etcdserverpb.Maintenance service.

Hashing, snapshots and defragmentation run in short steps or on another thread, so they
do not block other requests. As in etcd, Defragment and MoveLeader responses have no
header.
"""

from __future__ import annotations

import re
from contextlib import ExitStack
from functools import partial

from revstore import errors
from revstore.common.steps import within
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import Method
from revstore.proto import membership_pb2, rpc_pb2
from revstore_member.api.messages import (
    RequestContext,
    on_success,
    stream_method,
    unary_methods,
)
from revstore_member.api.read_views import ReadViews
from revstore_member.api.snapshot_stream import SnapshotStreamer
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.checks.hashing import HashResult, hash_rows
from revstore_member.state.requests import Tag

COMPACTION_POLL_S = 0.01
SERVICE = "etcdserverpb.Maintenance"


def methods(replica: Replica) -> list[Method]:
    views = ReadViews(replica)
    snapshot = stream_method(f"/{SERVICE}/Snapshot", SnapshotStreamer, replica, views)
    unary = unary_methods(
        replica,
        SERVICE,
        Alarm=_alarm,
        Status=_status,
        Defragment=_defragment,
        Hash=partial(_hash, views),
        HashKV=_hash_kv,
        MoveLeader=_move_leader,
        Downgrade=_downgrade,
    )
    return [*unary, snapshot]


def _alarm(context: RequestContext, request: rpc_pb2.AlarmRequest) -> None:
    def list_alarms() -> None:
        alarms = context.replica.alarms.members(request.alarm)
        context.reply(rpc_pb2.AlarmResponse(alarms=alarms))

    if request.action == request.GET:
        context.require_user()
        context.replica.read(context.then(list_alarms))
        return
    info = context.require_admin()
    if request.action not in request.AlarmAction.values():
        choices = "GET (0), ACTIVATE (1) or DEACTIVATE (2)"
        raise _unknown_enum("alarm action", request.action, choices)
    # An etcd member may have raised an alarm of an unknown type, which must be cleared.
    is_raised = bool(context.replica.alarms.members(request.alarm))
    if request.alarm not in rpc_pb2.AlarmType.values() and not is_raised:
        raise _unknown_enum("alarm type", request.alarm, "NOSPACE (1) or CORRUPT (2)")
    context.propose(Tag.ALARM, request, info)


def _status(context: RequestContext, request: rpc_pb2.StatusRequest) -> None:
    """Report local state, even on a learner or without a leader."""
    context.require_user()
    status = context.replica.status()
    target = status.downgrade_target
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
        downgradeInfo=rpc_pb2.DowngradeInfo(enabled=bool(target), targetVersion=target),
    )
    context.reply(response)


def _defragment(context: RequestContext, request: rpc_pb2.DefragmentRequest) -> None:
    context.require_admin()
    replica = context.replica
    compact_revision = replica.store.compact_revision

    # Otherwise the copy would keep the rows that an earlier compaction is still deleting.
    def after_compaction() -> None:
        if replica.stopped:
            context.call.fail(errors.STOPPED)
        elif replica.store.is_deleting_up_to(compact_revision):
            replica.schedule(after_compaction, COMPACTION_POLL_S)
        else:
            replica.defragment(context.then(lambda: context.call.reply(b"")))

    after_compaction()


def _hash(
    views: ReadViews, context: RequestContext, request: rpc_pb2.HashRequest
) -> None:
    context.require_admin()
    call = context.call

    def scan(view: Snapshot) -> None:
        cleanup = ExitStack()
        cleanup.callback(views.close, view)
        steps = within(cleanup, hash_rows(view))
        context.run(steps, lambda crc: context.reply(rpc_pb2.HashResponse(hash=crc)))

    views.open(call, on_success(call, scan))


def _hash_kv(context: RequestContext, request: rpc_pb2.HashKVRequest) -> None:
    def reply(result: HashResult) -> None:
        response = rpc_pb2.HashKVResponse(
            hash=result.hash,
            compact_revision=result.compact_revision,
            hash_revision=result.hash_revision,
        )
        context.reply(response)

    context.require_admin()
    context.run(context.replica.store.hash_kv_steps(request.revision), reply)


def _move_leader(context: RequestContext, request: rpc_pb2.MoveLeaderRequest) -> None:
    context.require_admin()
    replica, target = context.replica, request.targetID
    if not replica.is_leader:
        raise errors.NOT_LEADER.fresh()
    if target not in {m.ID for m in replica.members() if not m.isLearner}:
        raise errors.BAD_LEADER_TRANSFEREE.fresh()
    if target == replica.member_id:
        context.call.reply(b"")
    else:
        replica.transfer_leader(target, context.then(lambda: context.call.reply(b"")))


def _downgrade(context: RequestContext, request: rpc_pb2.DowngradeRequest) -> None:
    """Refuse a downgrade, or cancel one that an etcd member has started."""
    replica, info = context.replica, context.require_admin()
    if request.action not in request.DowngradeAction.values():
        # etcd returns UNKNOWN here.
        choices = "VALIDATE (0), ENABLE (1) or CANCEL (2)"
        raise _unknown_enum("downgrade action", request.action, choices)

    def proceed() -> None:
        cancel = request.action == request.CANCEL
        target = None if cancel else _parse_version(request.version)
        if not replica.cluster_version:
            raise errors.CLUSTER_VERSION_UNAVAILABLE.fresh()
        major, minor = _parse_version(replica.cluster_version)
        in_progress = replica.status().downgrade_target
        if not cancel:
            if target != (major, minor - 1):
                raise errors.INVALID_DOWNGRADE_TARGET_VERSION.fresh()
            if in_progress:
                raise errors.DOWNGRADE_IN_PROCESS.fresh()
            raise ApiError(
                errors.Code.FAILED_PRECONDITION,
                f"revstore: cannot run as or beside etcd {major}.{minor - 1}; replace "
                "every revstore member with etcd before the downgrade, or restore a "
                "snapshot with etcdutl",
            )
        response = rpc_pb2.DowngradeResponse(version=f"{major}.{minor}.0")
        if not in_progress:
            context.reply(response)
            return
        change = membership_pb2.DowngradeInfoSetRequest(enabled=False)
        payload = change.SerializeToString()
        done = context.then(lambda: context.reply(response))
        replica.propose(Tag.DOWNGRADE_INFO_SET, payload, change, done, info)

    # Like etcd, validate only after a read barrier.
    replica.read(context.then(proceed))


def _parse_version(text: str) -> tuple[int, int]:
    # Limit the length, because int() raises ValueError on very long numbers.
    match = re.fullmatch(r"(\d{1,19})\.(\d{1,19})(\.\d+)?", text)
    if match is None:
        raise errors.WRONG_DOWNGRADE_VERSION_FORMAT.fresh()
    return int(match[1]), int(match[2])


def _unknown_enum(name: str, value: int, choices: str) -> ApiError:
    text = f"revstore: unknown {name} {value}; use {choices}"
    return ApiError(errors.Code.INVALID_ARGUMENT, text)
