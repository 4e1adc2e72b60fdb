"""Tests for retries, failover and authentication in unary calls."""

from __future__ import annotations

import asyncio

import pytest

from revstore import errors
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore.proto import rpc_pb2
from revstore_library.client.endpoints import parse_endpoints
from tests.plugins.library.client.fakes import (
    CONNECTION_LOST,
    SERVING,
    AuthServer,
    FakeCluster,
    LeaseServer,
    Reply,
    encode,
    now,
    raises_api_error,
)


async def test_round_robin(cluster: FakeCluster, client: AsyncClient) -> None:
    """Each of three healthy members gets a third of the calls."""
    await asyncio.sleep(0.1)
    for _ in range(9):
        await client.get("k")
    assert client.revision == 7
    assert cluster.call_counts("Range") == [3, 3, 3]


async def test_reads_fail_over(cluster: FakeCluster, client: AsyncClient) -> None:
    """A read that loses its connection is retried on another member."""
    cluster[0].handlers["Range"] = cluster[1].handlers["Range"] = CONNECTION_LOST
    await asyncio.sleep(0.1)
    for _ in range(4):
        await client.get("k")
    assert cluster.call_counts("Range")[2] == 4


@pytest.mark.parametrize(
    ("reply", "code", "elapsed_s"),
    [(CONNECTION_LOST, Code.UNAVAILABLE, 0), (None, Code.DEADLINE_EXCEEDED, 3)],
)
async def test_unacknowledged_write(
    cluster: FakeCluster, reply: Reply, code: Code, elapsed_s: int
) -> None:
    """A put whose response is lost or late raises OutcomeUnknown and is not resent."""
    cluster.respond("Put", reply)
    async with cluster.connect(timeout_s=3.0) as client:
        with pytest.raises(OutcomeUnknown) as caught:
            await client.put("k", "v")
    assert caught.value.code == code
    assert now() == pytest.approx(elapsed_s)
    assert sum(cluster.call_counts("Put")) == 1


async def test_unsent_write_waits(cluster: FakeCluster, client: AsyncClient) -> None:
    """A put waits while all members are down, and is sent once a member recovers."""
    cluster.go_down()
    put = asyncio.create_task(client.put("k", "v"))
    await asyncio.sleep(2.0)
    assert not put.done()
    cluster[1].up = True
    assert (await put).revision == 2
    assert cluster.call_counts("Put") == [0, 1, 0]


async def test_all_members_down(cluster: FakeCluster, client: AsyncClient) -> None:
    """Writing and connecting raise Unavailable, with a reason for each endpoint."""
    cluster.go_down()
    with pytest.raises(Unavailable, match=r"m0:1: .*; fake://m1:1: ") as caught:
        await client.put("k", "v")
    assert not isinstance(caught.value, ApiError)
    with pytest.raises(Unavailable, match=r"m0.*m1"):
        await cluster.connect(connect_timeout_s=2.0)


async def test_leaderless_member_is_avoided(cluster: FakeCluster) -> None:
    """A member gets no calls until it has a leader."""
    cluster[0].health = errors.NO_LEADER
    async with cluster.connect() as client:
        for expected in ([0, 3, 3], [2, 5, 5]):
            await asyncio.sleep(1.0)
            for _ in range(6):
                await client.put("k", "v")
            assert cluster.call_counts("Put") == expected
            cluster[0].health = SERVING


async def test_no_leader(cluster: FakeCluster, client: AsyncClient) -> None:
    """If no leader appears in time, the caller gets NO_LEADER rather than a timeout."""
    for member in cluster:
        member.health = member.handlers["Put"] = errors.NO_LEADER
    with raises_api_error(errors.NO_LEADER):
        await client.put("k", "v")
    assert sum(cluster.call_counts("Put")) > 3


async def test_retry_avoids_slow_member(cluster: FakeCluster) -> None:
    """A read is not resent to a member that timed out, even if its probes succeed."""
    del cluster[2]
    keys: list[bytes] = []

    def time_out(body: bytes, _: object) -> Reply:
        keys.append(rpc_pb2.RangeRequest.FromString(body).key)
        return errors.TIMEOUT

    cluster[0].handlers["Range"] = time_out
    async with cluster.connect() as client:
        await asyncio.sleep(0.1)
        await asyncio.gather(*(client.get(str(number)) for number in range(7)))
    assert keys
    assert len(keys) == len(set(keys))


async def test_permanent_error(cluster: FakeCluster, client: AsyncClient) -> None:
    """An error such as COMPACTED is raised without retrying."""
    cluster.respond("Range", errors.COMPACTED)
    with raises_api_error(errors.COMPACTED):
        await client.get("k", revision=1)
    assert sum(cluster.call_counts("Range")) == 1


async def test_retried_revoke(cluster: FakeCluster, client: AsyncClient) -> None:
    """LEASE_NOT_FOUND counts as success only if an earlier attempt may have worked."""
    responses = [CONNECTION_LOST, errors.LEASE_NOT_FOUND, errors.LEASE_NOT_FOUND]
    cluster.respond("LeaseRevoke", lambda *_: responses.pop(0))
    await client.revoke(5)
    with raises_api_error(errors.LEASE_NOT_FOUND):
        await client.revoke(5)


async def test_token_renewal(cluster: FakeCluster) -> None:
    """A rejected token is renewed only once, even if many calls were using it."""
    auth = AuthServer(cluster)
    async with cluster.connect(user="u", password="secret") as client:
        await client.put("k", "v")
        assert auth.issued == 1
        auth.token = "revoked"
        await asyncio.gather(*(client.put("k", str(n)) for n in range(5)))
        assert auth.issued == 2


async def test_late_token_rejection(cluster: FakeCluster) -> None:
    """A call does not log in again if its rejected token has already been replaced."""
    auth = AuthServer(cluster)
    async with cluster.connect(user="u", password="secret") as client:
        await asyncio.sleep(0.1)
        auth.token, cluster[0].latency_s["Put"] = "revoked", 1.0
        await asyncio.gather(*(client.put("k", "v") for _ in cluster))
    assert auth.issued == 2


async def test_wrong_password(cluster: FakeCluster) -> None:
    """Bad credentials raise AUTH_FAILED, both on connect and on token renewal."""
    auth = AuthServer(cluster)
    with raises_api_error(errors.AUTH_FAILED):
        await cluster.connect(user="u", password="wrong")
    async with cluster.connect(user="u", password="secret") as client:
        auth.password, auth.token = "other", "revoked"
        with raises_api_error(errors.AUTH_FAILED):
            await client.put("k", "v")


async def test_login_without_a_leader() -> None:
    """A member that responds is not called unreachable."""
    cluster = FakeCluster(1)
    cluster.respond("Authenticate", errors.NO_LEADER)
    with pytest.raises(Unavailable, match="timed out: etcdserver: no leader"):
        async with cluster.connect(user="u", password="p") as client:
            await client.get("k")


async def test_call_metadata() -> None:
    """Calls carry the API version and leader flag, but no token if auth is disabled."""
    cluster = FakeCluster(1)
    cluster.respond("Authenticate", errors.AUTH_NOT_ENABLED)
    async with cluster.connect(user="u", password="p") as client:
        await client.get("k")
        await client.with_options(require_leader=True).get("k")
    plain, strict = cluster[0].calls["Range"]
    assert plain["client-api-version"].startswith("3.")
    assert not {"hasleader", "token"} & plain.keys()
    assert strict["hasleader"] == "true"
    assert plain["revstore-fail-fast"] == "true"
    assert cluster[0].calls["Authenticate"][0]["revstore-fail-fast"] == "true"


async def test_move_leader(cluster: FakeCluster, client: AsyncClient) -> None:
    """MoveLeader is sent to the current leader."""
    cluster.respond("MoveLeader", b"")
    for member_id, member in enumerate(cluster, 1):
        status = rpc_pb2.StatusResponse(header={"member_id": member_id}, leader=3)
        member.handlers["Status"] = encode(status)
    await client.maintenance.move_leader(1)
    assert cluster.call_counts("MoveLeader") == [0, 0, 1]


@pytest.mark.parametrize("endpoints", ["", "http://host", "host:port", ["a:1", "b"]])
def test_invalid_endpoints(endpoints: str | list[str]) -> None:
    """The error for an invalid endpoint shows the expected form."""
    with pytest.raises(UsageError, match="http://"):
        parse_endpoints(endpoints)


def test_endpoint_formats() -> None:
    """Commas, spaces, duplicates and missing schemes are all accepted."""
    assert parse_endpoints("a:1, tcp://b:2/,a:1") == ("http://a:1", "tcp://b:2")
    assert parse_endpoints(["a:1"], secure=True) == ("https://a:1",)


async def test_sync_endpoints(cluster: FakeCluster, client: AsyncClient) -> None:
    """The client switches to the voters' URLs, preferring the scheme in use."""
    urls = client.endpoints
    members = [
        rpc_pb2.Member(ID=1, clientURLs=["tcp://m1:2", urls[1]]),
        rpc_pb2.Member(ID=2, clientURLs=[urls[2]]),
        rpc_pb2.Member(ID=3, clientURLs=[urls[0]], isLearner=True),
        rpc_pb2.Member(ID=4),
    ]
    cluster.respond("MemberList", encode(rpc_pb2.MemberListResponse(members=members)))
    assert await client.sync_endpoints() == (urls[1], urls[2])
    await asyncio.sleep(0.1)
    for _ in range(6):
        await client.get("k")
    assert cluster.call_counts("Range") == [0, 3, 3]


async def test_only_revocations_outlast_a_limit(
    cluster: FakeCluster, client: AsyncClient
) -> None:
    """A refused revocation would keep its lock held for a whole TTL."""
    LeaseServer(cluster)
    lease = await client.lease(10)
    replies: list[Reply] = [b"", *[errors.TOO_MANY_REQUESTS] * 3]
    cluster.respond("LeaseRevoke", lambda *_: replies.pop())
    await lease.revoke()
    assert not replies
    for name, call in (
        ("LeaseRevoke", lease.revoke),
        ("Range", lambda: client.get("k")),
    ):
        cluster.respond(name, errors.TOO_MANY_REQUESTS)
        with raises_api_error(errors.TOO_MANY_REQUESTS):
            await call()
    assert sum(cluster.call_counts("Range")) == 1
