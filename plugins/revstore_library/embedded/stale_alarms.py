"""Clears the NOSPACE alarms that an embedded store finds when it is opened.

It raises none itself, and its program has no call to clear one. They come from an
old store, from a server that used the directory, or from a restored backup.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from revstore.common import logs
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)

POLL_S = 0.01


def clear_stale_alarms(replica: Replica, done: Callable[[], None]) -> None:
    """Call back once only the store's size decides whether it takes writes."""
    # Another member's alarm is about its own backend, whose size is unknown here.
    stale = [
        alarm.memberID
        for alarm in replica.alarms.members(rpc_pb2.NOSPACE)
        if alarm.memberID == replica.member_id
        or replica.cluster.member(alarm.memberID) is None
    ]
    if stale:
        _clear(replica, stale, partial(_reclaim, replica, done))
    else:
        done()


def _clear(replica: Replica, member_ids: list[int], done: Callable[[], None]) -> None:
    def on_applied(result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            # Reads and deletions still work, so the store opens all the same.
            LOG.error(
                "cannot clear the NOSPACE alarm; puts fail until the store is reopened",
                error=result.message,
            )
        if member_ids:
            _clear(replica, member_ids, done)
        else:
            done()

    request = rpc_pb2.AlarmRequest(
        action="DEACTIVATE", memberID=member_ids.pop(), alarm="NOSPACE"
    )
    replica.proposer.propose_internal(Tag.ALARM, request, on_applied)


def _reclaim(replica: Replica, done: Callable[[], None]) -> None:
    """The program may have compacted the store, and closed it before that had freed room."""
    if replica.stopped:
        return
    if replica.store.compaction_pending():
        replica.schedule(partial(_reclaim, replica, done), POLL_S)
    else:
        replica.reclaim_space(lambda _: None if replica.stopped else done())
