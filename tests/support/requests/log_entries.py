"""Random requests, encoded as log entries."""

from random import Random

from revstore.proto import rpc_pb2 as rpc
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.auth.info import AuthInfo
from tests.support.requests.random_logged import HASH, TAGS, Requests

STALE, CURRENT = 1, 1 << 40
"""Auth revisions; an entry is refused only for one that is too old."""


def random_entries(seed, count):
    """Return entries from current, stale and anonymous users."""
    requests, encoder = Requests(Random(seed)), RequestEncoder(0)

    def encode(request, user="root"):
        info = AuthInfo(user, requests.usually([CURRENT], [STALE])) if user else None
        tag = TAGS[type(request).__name__]
        return encoder.encode(tag, request.SerializeToString(), info)

    entries = [
        encode(rpc.AuthUserAddRequest(name="root", hashedPassword=HASH)),
        encode(rpc.AuthUserGrantRoleRequest(user="root", role="root")),
        encode(rpc.AuthEnableRequest()),
    ]
    while len(entries) < count:
        requests.revision = len(entries) // 10
        path, request, user = requests.next()
        # An alarm would block the rest of the log.
        if type(request).__name__ in TAGS and path != "Maintenance/Alarm":
            entries.append(encode(request, user))
    return entries
