"""Fills a virtual cluster, and makes room again as a client would."""

from random import Random

from revstore import errors
from revstore.proto import rpc_pb2

VALUES = Random(114)
PUTS_MAX = 5000


def put(member, key=b"key", size=0):
    """Return the response or the error."""
    request = rpc_pb2.PutRequest(key=key, value=VALUES.randbytes(size))
    return member.cluster.wait(member.call("KV/Put", request))


def fill(member, size):
    """Write new keys until one is refused, and return how many were accepted."""
    for number in range(PUTS_MAX):
        outcome = put(member, b"fill/%05d" % number, size)
        if not isinstance(outcome, bytes):
            assert outcome == errors.NO_SPACE
            return number
    raise AssertionError("no write was refused")


def delete_and_compact(member, kept=0):
    """Delete all but the first ``kept`` keys of ``fill`` in one call."""
    request = rpc_pb2.DeleteRangeRequest(key=b"fill/%05d" % kept, range_end=b"fill0")
    member.request("KV/DeleteRange", request)
    revision = member.replica.store.revision
    member.request("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))


def alarms(member):
    return [(each.memberID, each.alarm) for each in member.replica.alarms.members()]


def record_alarm_changes(member):
    """Return a list that receives each applied ACTIVATE and DEACTIVATE."""
    changes = []

    def record(request):
        if request.action != request.GET:
            changes.append(request.AlarmAction.Name(request.action))

    member.replica.events.alarm_applied.add(record)
    return changes
