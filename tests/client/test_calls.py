"""Tests of calls while members fail: retries, failover, errors and authentication."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import pytest

from revstore import errors
from revstore.client.retry import OutcomeUnknown
from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore.proto import rpc_pb2
from tests.client.fakes import FakeCluster, Response, encode, put_response, wait_until

pytestmark = pytest.mark.usefixtures("virtual_time")

LOST = ApiError(Code.UNAVAILABLE, "connection lost")


def range_response(*_: object) -> bytes:
    """Return the response for an empty range."""
    return encode(rpc_pb2.RangeResponse(), 7)


async def test_calls_are_spread_over_the_members() -> None:
    """Each of three healthy members gets a third of the calls."""
    cluster = FakeCluster()
    cluster.respond("Range", range_response)
    async with await cluster.client() as client:
        await wait_until(lambda: client.maintenance is not None, "probes")
        await asyncio.sleep(0.1)
        for _ in range(9):
            await client.get("k")
        assert client.revision == 7
    assert [len(member.calls_of("Range")) for member in cluster.all_members] == [
        3,
        3,
        3,
    ]


async def test_reads_are_retried_at_another_member() -> None:
    """A read whose connection was lost succeeds at another member."""
    cluster = FakeCluster()
    cluster.respond("Range", range_response)
    cluster[0].handlers["Range"] = cluster[1].handlers["Range"] = lambda *_: LOST
    async with await cluster.client() as client:
        await asyncio.sleep(0.1)
        for _ in range(4):
            await client.get("k")
    assert len(cluster[2].calls_of("Range")) == 4


async def test_unacknowledged_writes_are_not_retried() -> None:
    """If the response to a put is lost, the caller gets OutcomeUnknown and the put is
    not sent again."""
    cluster = FakeCluster()
    cluster.respond("Put", lambda *_: LOST)
    async with await cluster.client() as client:
        with pytest.raises(OutcomeUnknown) as caught:
            await client.put("k", "v")
        assert caught.value.code == Code.UNAVAILABLE
    assert len(cluster.calls("Put")) == 1


async def test_a_write_that_times_out_has_an_unknown_outcome() -> None:
    """A put without a response raises OutcomeUnknown at its deadline and is sent only
    once."""
    cluster = FakeCluster()
    loop = asyncio.get_running_loop()
    async with await cluster.client(timeout_s=3.0) as client:
        begin = loop.time()
        with pytest.raises(OutcomeUnknown):
            await client.put("k", "v")
        assert loop.time() - begin == pytest.approx(3.0)
    assert len(cluster.calls("Put")) == 1


async def test_unsent_writes_wait_for_a_member() -> None:
    """While all members are down a put is retried, and it is executed once when one is
    up again."""
    cluster = FakeCluster()
    cluster.respond("Put", lambda *_: put_response())
    async with await cluster.client() as client:
        for member in cluster.all_members:
            member.go_down()
        putting = asyncio.create_task(client.put("k", "v"))
        await asyncio.sleep(2.0)
        assert not putting.done()
        cluster[1].up = True
        assert (await putting).revision == 2
    assert cluster.calls("Put") == [cluster[1].url]


async def test_unsent_writes_raise_unavailable() -> None:
    """A put that could not be sent raises Unavailable with the reason for each
    endpoint."""
    cluster = FakeCluster(2)
    async with await cluster.client(timeout_s=3.0) as client:
        for member in cluster.all_members:
            member.go_down()
        with pytest.raises(Unavailable, match=r"m0:1: .*; fake://m1:1: ") as caught:
            await client.put("k", "v")
        assert not isinstance(caught.value, ApiError)


async def test_members_without_a_leader_are_avoided() -> None:
    """A put that a member without a leader rejects is retried at another one, and the
    first member gets no calls until it has a leader."""
    cluster = FakeCluster(2)
    cluster.respond("Put", lambda *_: put_response())
    cluster[0].handlers["Put"] = lambda *_: errors.NO_LEADER
    cluster[0].health = errors.NO_LEADER
    async with await cluster.client() as client:
        await asyncio.sleep(0.1)
        for _ in range(5):
            await client.put("k", "v")
        assert cluster.calls("Put") == [cluster[1].url] * 5
        cluster[0].health, cluster[0].handlers["Put"] = (
            b"\x08\x01",
            lambda *_: put_response(),
        )
        await asyncio.sleep(1.0)
        for _ in range(4):
            await client.put("k", "v")
        assert len(cluster[0].calls_of("Put")) == 2


async def test_a_missing_leader_is_reported() -> None:
    """If there is no leader until the deadline, the caller gets that error instead of a
    timeout."""
    cluster = FakeCluster()
    cluster.respond("Put", lambda *_: errors.NO_LEADER)
    for member in cluster.all_members:
        member.health = errors.NO_LEADER
    async with await cluster.client(timeout_s=2.0) as client:
        with pytest.raises(ApiError) as caught:
            await client.put("k", "v")
        assert caught.value == errors.NO_LEADER
        assert not isinstance(caught.value, OutcomeUnknown)
    assert len(cluster.calls("Put")) > 3


async def test_retried_reads_avoid_the_member_that_timed_out() -> None:
    """No read is sent twice to a member that timed out, although its probes succeed."""
    cluster = FakeCluster(2)
    keys: list[bytes] = []

    def time_out(body: bytes, _: object) -> Response:
        keys.append(rpc_pb2.RangeRequest.FromString(body).key)
        return errors.TIMEOUT

    cluster[0].handlers["Range"] = time_out
    cluster[1].handlers["Range"] = range_response
    async with await cluster.client() as client:
        await asyncio.sleep(0.1)
        await asyncio.gather(*(client.get(str(number)) for number in range(7)))
    assert keys
    assert len(keys) == len(set(keys))


async def test_rejected_requests_are_not_retried() -> None:
    """An error that will not go away, such as COMPACTED, is raised after one call."""
    cluster = FakeCluster()
    cluster.respond("Range", lambda *_: errors.COMPACTED)
    async with await cluster.client() as client:
        with pytest.raises(ApiError) as caught:
            await client.get("k", revision=1)
        assert caught.value == errors.COMPACTED
    assert len(cluster.calls("Range")) == 1


async def test_a_retried_revocation_may_find_no_lease() -> None:
    """LEASE_NOT_FOUND means success if an earlier attempt may have revoked the lease,
    but is an error for the first attempt."""
    cluster = FakeCluster()
    responses: list[Response] = [LOST, errors.LEASE_NOT_FOUND]
    cluster.respond("LeaseRevoke", lambda *_: responses.pop(0))
    async with await cluster.client() as client:
        await client.revoke(5)
        responses.append(errors.LEASE_NOT_FOUND)
        with pytest.raises(ApiError) as caught:
            await client.revoke(5)
        assert caught.value == errors.LEASE_NOT_FOUND


async def test_connecting_fails_if_all_members_are_down() -> None:
    """Connecting times out, and the error names each endpoint."""
    cluster = FakeCluster(2)
    for member in cluster.all_members:
        member.up = False
    with pytest.raises(Unavailable, match=r"m0.*m1"):
        await cluster.client(connect_timeout_s=2.0)


class AuthServer:
    """Members that require tokens, which the test can invalidate."""

    def __init__(self, cluster: FakeCluster) -> None:
        self.valid = ""
        self.issued = 0
        self.password = "secret"
        cluster.respond("Authenticate", self.authenticate)
        cluster.respond("Put", self.put)

    def authenticate(self, body: bytes, _: Mapping[str, str]) -> Response:
        """Issue a new token."""
        request = rpc_pb2.AuthenticateRequest.FromString(body)
        if request.password != self.password:
            return errors.AUTH_FAILED
        self.issued += 1
        self.valid = f"token{self.issued}"
        return encode(rpc_pb2.AuthenticateResponse(token=self.valid))

    def put(self, _: bytes, metadata: Mapping[str, str]) -> Response:
        """Accept a put only with the valid token."""
        if metadata.get("token", "") != self.valid:
            return errors.INVALID_AUTH_TOKEN
        return put_response()


async def test_tokens_are_fetched_and_renewed() -> None:
    """A token is fetched at the start and renewed when it is rejected; concurrent calls
    share one renewal."""
    cluster = FakeCluster()
    auth = AuthServer(cluster)
    async with await cluster.client(user="u", password="secret") as client:
        await client.put("k", "v")
        assert auth.issued == 1
        auth.valid = "revoked"
        await asyncio.gather(*(client.put("k", str(n)) for n in range(5)))
        assert auth.issued == 2


async def test_a_wrong_password_raises_an_error() -> None:
    """Wrong credentials raise AUTH_FAILED, both when connecting and when a token is
    renewed."""
    cluster = FakeCluster()
    auth = AuthServer(cluster)
    with pytest.raises(ApiError) as caught:
        await cluster.client(user="u", password="wrong")
    assert caught.value == errors.AUTH_FAILED
    async with await cluster.client(user="u", password="secret") as client:
        auth.password, auth.valid = "other", "revoked"
        with pytest.raises(ApiError) as caught:
            await client.put("k", "v")
        assert caught.value == errors.AUTH_FAILED


async def test_credentials_are_ignored_if_authentication_is_disabled() -> None:
    """If authentication is disabled, calls are sent without a token."""
    cluster = FakeCluster(1)
    cluster.respond("Authenticate", lambda *_: errors.AUTH_NOT_ENABLED)
    cluster.respond("Put", lambda *_: put_response())
    async with await cluster.client(user="u", password="p") as client:
        await client.put("k", "v")
    metadata = cluster[0].calls_of("Put")[0][1]
    assert "token" not in metadata


async def test_call_metadata() -> None:
    """Call metadata has the API version, and "hasleader" if a leader is required."""
    cluster = FakeCluster(1)
    cluster.respond("Range", range_response)
    async with await cluster.client() as client:
        await client.get("k")
        await client.with_options(require_leader=True).get("k")
    plain, strict = (metadata for _, metadata in cluster[0].calls_of("Range"))
    assert plain["client-api-version"].startswith("3.")
    assert "hasleader" not in plain
    assert strict["hasleader"] == "true"


async def test_move_leader_is_sent_to_the_leader() -> None:
    """MoveLeader is sent to the member that is the leader."""
    cluster = FakeCluster()
    for number, member in enumerate(cluster.all_members):
        status = rpc_pb2.StatusResponse(leader=3)
        status.header.member_id = number + 1
        body = status.SerializeToString()
        member.handlers["Status"] = lambda *_, body=body: body
        member.handlers["MoveLeader"] = lambda *_: b""
    async with await cluster.client() as client:
        await client.maintenance.move_leader(1)
    assert cluster.calls("MoveLeader") == [cluster[2].url]


@pytest.mark.parametrize("endpoints", ["", "http://host", "host:port", ["a:1", "b"]])
def test_invalid_endpoints(endpoints: str | list[str]) -> None:
    """The error for an invalid endpoint shows the expected form."""
    from revstore.client.endpoints import parse_endpoints

    with pytest.raises(UsageError, match="http://"):
        parse_endpoints(endpoints)


def test_endpoint_formats() -> None:
    """Endpoints may have commas, spaces, duplicates and no scheme."""
    from revstore.client.endpoints import parse_endpoints

    assert parse_endpoints("a:1, tcp://b:2/,a:1") == ("http://a:1", "tcp://b:2")
    assert parse_endpoints(["a:1"], secure=True) == ("https://a:1",)


async def test_sync_endpoints() -> None:
    """The endpoints are replaced by the client URLs of the voters, if possible with a
    scheme in use."""
    cluster = FakeCluster(3)
    urls = list(cluster.members)
    members = [
        rpc_pb2.Member(ID=1, clientURLs=["tcp://m1:2", urls[1]]),
        rpc_pb2.Member(ID=2, clientURLs=[urls[2]]),
        rpc_pb2.Member(ID=3, clientURLs=[urls[0]], isLearner=True),
        rpc_pb2.Member(ID=4),
    ]
    listed = encode(rpc_pb2.MemberListResponse(members=members))
    cluster.respond("MemberList", lambda *_: listed)
    cluster.respond("Range", range_response)
    async with await cluster.client() as client:
        assert await client.sync_endpoints() == (urls[1], urls[2])
        await asyncio.sleep(0.1)
        for _ in range(6):
            await client.get("k")
    assert set(cluster.calls("Range")) == {urls[1], urls[2]}
