"""Sets limits on a member with a virtual clock, and counts the calls that pass."""

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_features.clients import refusals
from revstore_features.clients.roles import LimitRole

PUT = rpc_pb2.PutRequest(key=b"k")
CREATE = rpc_pb2.WatchRequest(create_request={"key": b"k"})


def limit(member, name, **amounts):
    for kind, amount in amounts.items():
        role = LimitRole(name, kind, amount).role
        member.ok("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role))
    member.advance(0.1)


def served(member, calls):
    """Return how many calls succeed; the others must get etcd's error."""
    member.advance(refusals.DELAY_MAX_S + 0.1)
    failures = [call.outcome for call in calls if not isinstance(call.outcome, bytes)]
    assert set(failures) <= {errors.TOO_MANY_REQUESTS}
    return len(calls) - len(failures)
