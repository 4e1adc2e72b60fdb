"""The streams and the waiting requests of a limited client take bounded memory."""

import pytest

from revstore import errors
from revstore.proto import health_pb2, rpc_pb2
from revstore_features.clients import account, idle_streams, paced_watch, refusals
from revstore_features.clients.idle_streams import IDLE_PER_CONNECTION, TOO_MANY_STREAMS
from revstore_features.clients.limiter import Limiter
from tests.plugins.features.clients.limits import CREATE, PUT, limit

IDLE_MAX = 8
OPEN_MAX = 2 * IDLE_MAX + IDLE_PER_CONNECTION
RENEW = rpc_pb2.LeaseKeepAliveRequest(ID=1)
LEAKS = {
    "no watcher": ["Watch/Watch"],
    "refused watcher": ["Watch/Watch", CREATE],
    "no renewal": ["Lease/LeaseKeepAlive"],
    "the same lease": ["Lease/LeaseKeepAlive", RENEW],
    "no such lease": ["Lease/LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=9)],
    "health": ["/grpc.health.v1.Health/Watch", health_pb2.HealthCheckRequest()],
}


@pytest.fixture(autouse=True)
def few_streams(monkeypatch):
    monkeypatch.setattr(idle_streams, "IDLE_MAX", IDLE_MAX)


def count_open(streams):
    return sum(not stream.closed for stream in streams)


@pytest.mark.parametrize("extra", [{}, {"hasleader": "true"}, {"token": "expired.1"}])
@pytest.mark.parametrize("name", LEAKS)
def test_leak_is_bounded(member, name, extra):
    """The oldest streams end with an error that clients retry; other users keep theirs."""
    member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=600))
    limit(member, "ann", watchers=0)
    ann, bob = member.login("ann") | extra, member.login("bob")
    others = [member.stream(*LEAKS[name], metadata=bob) for _ in range(50)]
    streams = [member.stream(*LEAKS[name], metadata=ann) for _ in range(100)]
    assert count_open(streams) <= OPEN_MAX + 1
    assert streams[0].error in (TOO_MANY_STREAMS, errors.INVALID_AUTH_TOKEN)
    assert count_open(others) == 50
    assert len(member.replica.client_watches) <= 50 + OPEN_MAX


def test_streams_in_use_outlive_a_leak(member):
    """So do a few idle ones on each connection, however many connections there are."""
    limit(member, "ann", requests=1000)
    ann = member.login("ann")
    kept = [member.stream("Watch/Watch", CREATE, metadata=ann) for _ in range(30)]
    for lease in range(1, 31):
        member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600))
        renew = rpc_pb2.LeaseKeepAliveRequest(ID=lease)
        kept.append(member.stream("Lease/LeaseKeepAlive", renew, metadata=ann))
    addresses = [f"h:{port}" for port in range(30)] * IDLE_PER_CONNECTION
    kept += [member.stream("Watch/Watch", metadata=ann, address=at) for at in addresses]
    leaked = [member.stream("Watch/Watch", metadata=ann) for _ in range(300)]
    assert count_open(kept) == len(kept)
    ended = member.replica.components.find(Limiter).refused["streams"]
    assert ended == len(leaked) - count_open(leaked) > 200


def test_new_limit_ends_an_old_leak(member):
    """Streams from before the limit count too."""
    ann = member.login("ann")
    paths = ("Watch/Watch", "Lease/LeaseKeepAlive") * 50
    streams = [member.stream(path, metadata=ann) for path in paths]
    limit(member, "ann", requests=10)
    assert count_open(streams) <= OPEN_MAX


def test_waiting_watchers_share_one_bound(member, monkeypatch):
    """Many streams hold no more than one may, and closing them frees their share."""
    monkeypatch.setattr(paced_watch, "NAME_WAITING_BYTES_MAX", 40_000)
    limit(member, "ann", watchers=0)
    ann = member.login("ann")
    large = rpc_pb2.WatchRequest(create_request={"key": bytes(10_000)})
    for _ in range(2):
        streams = [member.stream("Watch/Watch", large, metadata=ann) for _ in range(6)]
        assert [each.error for each in streams] == [None] * 3 + [TOO_MANY_STREAMS] * 3
        for stream in streams:
            stream.cancel()
        member.advance(0.1)


def test_large_requests_fill_the_refusals_sooner(member):
    """Each waiting refusal keeps its request in memory."""
    limit(member, "ann", requests=0)
    ann = member.login("ann")
    size = refusals.WAITING_MAX * refusals.BYTES_PER_REFUSAL // 4
    large = rpc_pb2.PutRequest(key=PUT.key, value=bytes(size))
    calls = [member.begin("KV/Put", large, ann) for _ in range(6)]
    assert [call.outcome is None for call in calls] == [True] * 4 + [False] * 2


@pytest.mark.parametrize(("limits", "kept"), [({}, 5), ({"watchers": 7}, 7)])
def test_limit_on_requests_bounds_watchers_too(member, monkeypatch, limits, kept):
    """A leak within the rate stops at the default, which a limit of watchers replaces."""
    monkeypatch.setattr(account, "DEFAULT_WATCHERS", 5)
    limit(member, "ann", requests=100, **limits)
    stream = member.stream("Watch/Watch", *[CREATE] * 9, metadata=member.login("ann"))
    member.advance(0.1)
    responses = map(rpc_pb2.WatchResponse.FromString, stream.take_all())
    refused = [response.canceled for response in responses]
    assert refused == [False] * kept + [True] * (9 - kept)
