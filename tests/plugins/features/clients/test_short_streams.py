"""Renewals that are answered without a handler behave, and show, like all others."""

import random
from functools import partial

import pytest
from msgspec.structs import replace

from revstore.activity.reports import LIST_PATH
from revstore.proto import rpc_pb2
from revstore_features.clients import idle_streams, refusals
from revstore_features.clients.plugin import attach_member
from revstore_features.clients.registry import KEEP_ALIVE, ClientRegistry
from revstore_member.api.watch import WATCH
from tests.plugins.features.clients.limits import limit
from tests.plugins.features.clients.listings import body, rows
from tests.support.http2.streams import StreamClient, make_server
from tests.support.http2.wire import END, call_fields, data, message, rst
from tests.support.members.featured import FeaturedMember

pytestmark = pytest.mark.usefixtures("virtual_time")

OPEN, GUARDED, CHECKPOINTED, EXPIRING, UNKNOWN = range(1, 6)


def renewal(lease_id):
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()


def grant(member, lease_id, ttl):
    member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl))


def connect(member, table=None):
    server = make_server(table or member.table)
    member.replica.components.find(ClientRegistry).on_listening(server)
    return StreamClient(server, KEEP_ALIVE)


def run_script(member, seed, *, hides_short_streams):
    """Return what a client and an operator see, and the streams without a handler."""
    rng = random.Random(seed)
    member.enable_auth("ann")
    member.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="eve", password="p"))
    for lease_id in (OPEN, GUARDED, CHECKPOINTED):
        grant(member, lease_id, 600)
    grant(member, EXPIRING, 5)
    member.ok("KV/Put", rpc_pb2.PutRequest(key=b"k", lease=GUARDED))
    logins = [member.login("ann")] * 4 + [member.login("eve"), {}, {"token": "x.1"}]
    logins += [logins[0] | {"hasleader": "true"}]
    requests = [*map(renewal, range(UNKNOWN + 1)), renewal(OPEN) * 2, b"\xff"]
    requests += [renewal(OPEN)] * 8
    method = member.table[KEEP_ALIVE]
    if hides_short_streams:
        method = replace(method, stream=partial(method.stream))
    client = connect(member, {KEEP_ALIVE: method})
    lessor, counts = member.replica.lessor, method.counts
    stream_ids = iter(range(1, 9999, 2))
    open_ids, trace, without_handler = [], [], 0
    for step in range(40):
        pieces = []
        for _ in range(rng.randrange(8)):
            if not open_ids or rng.random() < 0.4:
                open_ids.append(next(stream_ids))
                first = rng.choices(requests, k=rng.choice((0, 1, 1, 1, 1, 2)))
                login = rng.choice(logins).items()
                pieces.append(client.start(open_ids[-1], *first, metadata=login))
            elif rng.random() < 0.3:
                more = message(rng.choice(requests))
                pieces.append(data(rng.choice(open_ids), more))
            else:
                ended = open_ids.pop(rng.randrange(len(open_ids)))
                close = data(ended, b"", END)
                pieces.append(rng.choice((close, rst(ended), close + rst(ended))))
        if step % 5 == 0:
            lessor.checkpointed([(CHECKPOINTED, 9)])
        if step == 20:
            lessor.shorten({EXPIRING: 0})
        member.replica.set_data_mismatch("differs" if step == 30 else "")
        client.send(*pieces)
        without_handler += client.connection.open_streams - len(client.link.streams)
        member.advance(0.05)
        trace.append((client.received(), lessor.remaining_times()))
        trace.append((counts.started, counts.succeeded, dict(counts.failed)))
        if step % 8 == 7:
            # The user is left out, because any of the streams may supply it.
            trace.append([row[2:] for row in rows(member.ok(LIST_PATH, body()))])
    return trace, without_handler


@pytest.mark.parametrize("seed", range(3))
async def test_same_as_with_handlers(seed, tmp_path):
    """The responses, deadlines, metrics and listings are equal."""
    results = []
    for hides in (False, True):
        member = FeaturedMember(tmp_path / str(hides)).start(attach_member)
        try:
            results.append(run_script(member, seed, hides_short_streams=hides))
        finally:
            member.close()
    (trace, without_handler), (expected, without_handler_before) = results
    assert trace == expected
    assert without_handler > without_handler_before


async def test_listing_counts_the_renewals_of_its_interval(member):
    """An earlier stream shows its lease, but adds nothing to the rate."""
    grant(member, OPEN, 600)
    client, ann = connect(member), member.login("ann").items()
    client.send(client.start(1, renewal(OPEN), metadata=ann))
    listing = member.begin(LIST_PATH, body(interval_s=2))
    member.settle()
    for stream_id in range(3, 15, 2):
        client.send(client.start(stream_id, renewal(OPEN), metadata=ann))
        client.send(rst(stream_id))
    member.advance(2.2)
    assert rows(listing.outcome) == [("client:1", "ann", 0, 1, 3)]


async def test_only_limited_clients_need_handlers(member, monkeypatch):
    """Their leaks are bounded at once, and so is an older one when its limit is set."""
    monkeypatch.setattr(idle_streams, "IDLE_MAX", 8)
    ann, bob = member.login("ann").items(), member.login("bob").items()
    ours, other = connect(member), connect(member)
    ours.send(*(ours.start(n, b"", metadata=ann) for n in range(1, 200, 2)))
    assert not ours.link.streams
    limit(member, "ann", requests=1)
    assert ours.connection.open_streams < 30
    ours.send(*(ours.start(n, b"", metadata=ann) for n in range(201, 400, 2)))
    other.send(*(other.start(n, b"", metadata=bob) for n in range(1, 200, 2)))
    assert ours.connection.open_streams < 30
    assert (other.connection.open_streams, other.link.streams) == (100, {})


async def test_connection_that_renews_is_found(member):
    """Such a connection is never paused for its other calls."""
    client = connect(member)
    client.send(client.start(1, b"", metadata=member.login("ann").items()))
    assert member.replica.components.find(ClientRegistry).is_renewing("client:1")


async def test_handover_during_a_sweep(member, monkeypatch):
    """A sweep asks whether the connection renews, which adds streams to the swept ones."""
    monkeypatch.setattr(idle_streams, "IDLE_MAX", 8)
    ann = member.login("ann").items()
    client = connect(member)
    watch = call_fields(WATCH, *ann)
    client.send(*(client.head(n, watch) for n in range(1, 100, 2)))
    client.send(*(client.start(n, b"", metadata=ann) for n in range(101, 200, 2)))
    limit(member, "ann", requests=1)
    member.advance(2 * refusals.PAUSE_S)
    assert client.connection.open_streams < 30


async def test_gate(member):
    """A stream that requires a leader is tracked at once, and a rejection holds."""
    client, ann = connect(member), member.login("ann")
    requires_leader = (ann | {"hasleader": "true"}).items()
    client.send(client.start(1, renewal(OPEN), metadata=requires_leader))
    assert len(member.table.leader_streams) == 1
    member.replica.set_data_mismatch("differs")
    client.send(client.start(3, renewal(OPEN), metadata=ann.items()))
    trailers = client.received()[3][0]
    assert "differs" in trailers["grpc-message"]
