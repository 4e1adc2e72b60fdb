"""The list of connections, for a transport that reports none, on a virtual clock."""

import pytest

from revstore import errors
from revstore.activity.reports import DISCONNECT_PATH, LIST_PATH
from revstore.errors import Code
from revstore.proto import rpc_pb2
from revstore_member.state.auth.tokens import TOKEN_TTL_S
from tests.plugins.features.clients.listings import body, rows

CREATE = rpc_pb2.WatchRequest(create_request={"key": b"k"})
PUT = rpc_pb2.PutRequest(key=b"k")


def test_watchers_leases_and_rates(member):
    """Each address has its streams added up, and only the interval's requests count."""
    ann, bob = member.login("ann"), member.login("bob")
    for lease in (1, 2, 3):
        member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))
    renewals = [rpc_pb2.LeaseKeepAliveRequest(ID=n) for n in (1, 1, 2, 3, 4)]
    streams = [
        member.stream("Watch/Watch", CREATE, CREATE, metadata=ann, address="a:1"),
        member.stream("Watch/Watch", CREATE, metadata=ann, address="a:1"),
        member.stream("Lease/LeaseKeepAlive", *renewals, metadata=bob, address="b:1"),
    ]
    member.ok("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=3))
    listing = member.begin(LIST_PATH, body(interval_s=2))
    member.settle()
    streams[0].push(CREATE.SerializeToString())
    member.batch("KV/Put", [PUT] * 5, bob, "c:1")
    member.ok("KV/Put", PUT, bob, "c:1")
    member.advance(2.2)
    assert rows(listing.outcome) == [
        ("a:1", "ann", 4, 0, 0.5),
        ("b:1", "bob", 0, 2, 0),
        ("c:1", "bob", 0, 0, 3),
    ]


def test_listing_keeps_no_token_alive(member):
    """A token expires although it is looked at, and its idle watcher keeps its user."""
    ann = member.login("ann")
    stream = member.stream("Watch/Watch", CREATE, metadata=ann, address="a:1")
    for _ in range(2):
        member.clock.time += 0.6 * TOKEN_TTL_S
        assert rows(member.ok(LIST_PATH, body())) == [("a:1", "ann", 1, 0, 0)]
    assert member.begin("KV/Put", PUT, ann).outcome == errors.INVALID_AUTH_TOKEN
    assert not stream.closed


def test_disconnect_ends_streams(member):
    """Without the transport's help, the streams of that address end, and no others."""
    ours, other = (member.stream("Watch/Watch", CREATE, address=a) for a in "ab")
    renewals = member.stream("Lease/LeaseKeepAlive", address="a")
    member.ok(DISCONNECT_PATH, body(address="a"))
    assert ours.error.code == renewals.error.code == Code.UNAVAILABLE
    assert (other.closed, member.replica.hub.watchers.count) == (False, 1)
    assert (
        member.begin(DISCONNECT_PATH, body(address="a")).outcome.code == Code.NOT_FOUND
    )


@pytest.mark.parametrize("path", [LIST_PATH, DISCONNECT_PATH])
def test_only_root_with_a_valid_request(member, path):
    """Other users are denied, and malformed requests are rejected."""
    request = body(address="a")
    reported = []
    member.replica.events.call_failed.add(lambda *args: reported.append(args[0]))
    assert member.begin(path, request, {}).outcome == errors.USER_EMPTY
    assert reported == [path]
    ann = member.login("ann")
    assert member.begin(path, request, ann).outcome == errors.PERMISSION_DENIED
    assert member.begin(path, body(address=1)).outcome.code == Code.INVALID_ARGUMENT
