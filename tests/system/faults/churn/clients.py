"""Clients whose connections, watches, leases and logins come and go.

Each client also keeps one connection and one watch stream for the whole run, so that a
member cannot hide a leak by freeing it with the connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.interfaces.channel import (
    Channel,
    ChannelOptions,
    ChannelStream,
    ChannelTls,
)
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2 as rpc
from tests.support.cluster import MemberProcess
from tests.support.servers.raw_http import lenient
from tests.support.tls.certificates import Identity
from tests.system.faults.churn import raw

PLAIN_PORT, TLS_PORT = 2379, 2381
KEYS, VALUE_BYTES = 32, 2000
COMPACT_EVERY = 20
"""The number of operations after which a client compacts all history."""
TIMEOUT_S = 120.0
ATTEMPTS = 20
TRANSIENT = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.UNAUTHENTICATED)
"""On a busy machine, a leader can change and a token can expire before it is used."""
NEEDS_LOGIN = (errors.INVALID_AUTH_TOKEN.message, errors.USER_EMPTY.message)

SERVICE = "/etcdserverpb."
WATCH, KEEP_ALIVE = f"{SERVICE}Watch/Watch", f"{SERVICE}Lease/LeaseKeepAlive"
LOGIN = rpc.AuthenticateRequest(name="root", password="secret")


async def retry(operation: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat an operation after a transient error, up to ``ATTEMPTS`` times."""
    for _ in range(ATTEMPTS - 1):
        try:
            return await operation()
        except ApiError as error:
            if error.code not in TRANSIENT:
                raise
        await asyncio.sleep(0.25)
    return await operation()


async def receive_watch(stream: ChannelStream) -> rpc.WatchResponse:
    message = await stream.receive()
    assert message is not None, "the watch stream ended"
    return rpc.WatchResponse.FromString(message)


class Client:
    """A client of one member."""

    def __init__(
        self, member: MemberProcess, ca: Identity, plugins: PluginManager, seed: str
    ) -> None:
        self.member = member
        self._random = Random(seed)
        self._transports = {n: plugins.make_transport(n, {}) for n in ("grpc", "tcp")}
        tls = ChannelTls(trusted_ca_file=ca.crt)
        self._tls_options = ChannelOptions(tls=tls, connect_timeout_s=TIMEOUT_S)
        self._raw_tls = lenient(None)
        self.channel = self._open(self._random.choice(["grpc", "tls"]))
        self._metadata: dict[str, str] = {}
        self._watches: ChannelStream | None = None

    async def run(self, operations: int) -> None:
        """Complete a number of operations, the same number of each kind."""
        kinds = [self.connect, self.abandon, self.watch, self.lease, self.login]
        for number in range(operations):
            if number % len(kinds) == 0:
                self._random.shuffle(kinds)
            operation = kinds[number % len(kinds)]
            async with asyncio.timeout(TIMEOUT_S):
                await retry(operation)
                if number % COMPACT_EVERY == 0:
                    await self.compact()

    async def call(self, method: str, request: Message, *accept: ApiError) -> Any:
        """Call on the lasting connection; return None for an error in ``accept``."""
        path, data = SERVICE + method, request.SerializeToString()

        async def attempt() -> bytes:
            metadata = {} if method == "Auth/Authenticate" else self._metadata
            try:
                return await self.channel.unary(path, data, metadata)
            except ApiError as error:
                if error.message in NEEDS_LOGIN:
                    self._metadata = {"token": await self.token()}
                    raise errors.INVALID_AUTH_TOKEN.fresh() from error
                raise

        try:
            response = await retry(attempt)
        except ApiError as error:
            if error.message not in [each.message for each in accept]:
                raise
            return None
        kind = getattr(rpc, type(request).__name__.replace("Request", "Response"))
        return kind.FromString(response)

    async def set_up(self) -> None:
        """Write all keys and enable authentication."""
        for number in range(KEYS):
            await self.call("KV/Put", self._make_put(number))
        user = rpc.AuthUserAddRequest(name=LOGIN.name, password=LOGIN.password)
        await self.call("Auth/UserAdd", user, errors.USER_ALREADY_EXIST)
        grant = rpc.AuthUserGrantRoleRequest(user=LOGIN.name, role="root")
        await self.call("Auth/UserGrantRole", grant)
        await self.call("Auth/AuthEnable", rpc.AuthEnableRequest())

    async def revision(self) -> int:
        """Return the current revision. Like any call, this renews the token."""
        return (await self.call("KV/Range", rpc.RangeRequest(key=b"k"))).header.revision

    async def keep_token(self) -> None:
        """Keep the token of the lasting stream from expiring, until canceled."""
        while True:
            await self.revision()
            await asyncio.sleep(0.25)

    async def compact(self) -> None:
        """Compact up to the current revision."""
        request = rpc.CompactionRequest(revision=await self.revision(), physical=True)
        await self.call("KV/Compact", request, errors.COMPACTED)

    async def token(self) -> str:
        """Log in. The token is left to expire, because the API has no logout."""
        return (await self.call("Auth/Authenticate", LOGIN)).token

    async def login(self) -> None:
        """Log in, after a failed attempt."""
        name = self._random.choice([LOGIN.name, self._random.randbytes(8).hex()])
        wrong = rpc.AuthenticateRequest(name=name, password="wrong")
        assert await self.call("Auth/Authenticate", wrong, errors.AUTH_FAILED) is None
        assert await self.token()

    async def connect(self) -> None:
        """Connect, write with a new token, and close cleanly."""
        metadata, put = {"token": await self.token()}, self._make_put()
        async with self._open(self._random.choice(["grpc", "tls", "tcp"])) as channel:
            await channel.unary(f"{SERVICE}KV/Put", put.SerializeToString(), metadata)

    async def abandon(self) -> None:
        """Connect, and leave at some stage of a request."""
        random = self._random
        stage, tls = random.choice(raw.STAGES), random.choice([None, self._raw_tls])
        # A silent client without TLS leaves the TLS port in the middle of a handshake.
        port = TLS_PORT if tls or stage == "connected" else PLAIN_PORT
        await raw.abandon(
            (self.member.host, port),
            tls,
            protocol=random.choice(list(raw.PROTOCOLS)),
            request=self._make_raw_request(),
            token=await self.token(),
            stage=stage,
            fraction=random.random(),
            reset=random.random() < 0.5,
        )

    async def watch(self) -> None:
        """Cancel watches on the lasting stream, and drop a stream with its watches."""
        stream, self._watches = self._watches, None  # Replaced after an error.
        stream = stream or await self.channel.bidi_stream(WATCH, self._metadata)
        dropped = await self.channel.bidi_stream(WATCH, self._metadata)
        try:
            for _ in range(2):
                await dropped.send(self._make_watch().SerializeToString())
                await self._watch_briefly(stream)
            await receive_watch(dropped)
            await self.call("KV/Put", self._make_put())
            self._watches = stream
        finally:
            await dropped.cancel()
            if self._watches is None:
                await stream.cancel()

    async def lease(self) -> None:
        """Grant a lease, attach a new key, renew it, and revoke it or let it expire."""
        lease_id, expires = self._random.getrandbits(62), self._random.random() < 0.5
        grant = rpc.LeaseGrantRequest(ID=lease_id, TTL=1 if expires else 36_000)
        await self.call("Lease/LeaseGrant", grant, errors.LEASE_EXIST)
        put = rpc.PutRequest(key=b"leased/%d" % lease_id, lease=lease_id)
        put.value = self._random.randbytes(VALUE_BYTES)
        await self.call("KV/Put", put, *[errors.LEASE_NOT_FOUND] * expires)
        await retry(lambda: self._renew(lease_id))
        if not expires:
            revoke = rpc.LeaseRevokeRequest(ID=lease_id)
            await self.call("Lease/LeaseRevoke", revoke, errors.LEASE_NOT_FOUND)

    async def _watch_briefly(self, stream: ChannelStream) -> None:
        await stream.send(self._make_watch().SerializeToString())
        response = await receive_watch(stream)
        if response.cancel_reason:
            raise ApiError(Code.UNAUTHENTICATED, response.cancel_reason)
        assert response.created, response
        cancel = rpc.WatchCancelRequest(watch_id=response.watch_id)
        await stream.send(rpc.WatchRequest(cancel_request=cancel).SerializeToString())
        # A compaction may cancel it first. The request is answered all the same.
        while not response.canceled or response.compact_revision:
            response = await receive_watch(stream)

    async def _renew(self, lease_id: int) -> None:
        stream = await self.channel.bidi_stream(KEEP_ALIVE, self._metadata)
        try:
            request = rpc.LeaseKeepAliveRequest(ID=lease_id)
            await stream.send(request.SerializeToString())
            assert await stream.receive()
        finally:
            await stream.cancel()

    def _open(self, kind: str) -> Channel:
        member, options = self.member, ChannelOptions(connect_timeout_s=TIMEOUT_S)
        if kind == "tls":
            url = f"https://{member.host}:{TLS_PORT}"
            return self._transports["grpc"].open_channel(url, self._tls_options)
        url = member.tcp_url if kind == "tcp" else member.client_url
        return self._transports[kind].open_channel(url, options)

    def _make_put(self, number: int | None = None) -> rpc.PutRequest:
        number = self._random.randrange(KEYS) if number is None else number
        value = self._random.randbytes(VALUE_BYTES)
        return rpc.PutRequest(key=b"k/%d" % number, value=value)

    def _make_watch(self) -> rpc.WatchRequest:
        """Watch all data, a new key or a new range; from now, the past or the future."""
        new = self._random.randbytes(8)
        key, end = self._random.choice([(b"k", b"m"), (new, b""), (new, new + b"z")])
        start = self._random.choice([0, 0, 1, 2**40 + self._random.getrandbits(30)])
        create = rpc.WatchCreateRequest(
            key=key, range_end=end, start_revision=start, progress_notify=True
        )
        return rpc.WatchRequest(create_request=create)

    def _make_raw_request(self) -> raw.Request:
        everything = rpc.RangeRequest(key=b"k/", range_end=b"k0")
        grant, renew = rpc.LeaseGrantRequest(TTL=1), rpc.LeaseKeepAliveRequest(ID=1)
        watch = raw.Request(WATCH, "/v3/watch", self._make_watch(), is_stream=True)
        requests = [
            raw.Request(f"{SERVICE}KV/Put", "/v3/kv/put", self._make_put()),
            raw.Request(f"{SERVICE}KV/Range", "/v3/kv/range", everything),
            raw.Request(f"{SERVICE}Auth/Authenticate", "/v3/auth/authenticate", LOGIN),
            raw.Request(f"{SERVICE}Lease/LeaseGrant", "/v3/lease/grant", grant),
            raw.Request(KEEP_ALIVE, "/v3/lease/keepalive", renew, is_stream=True),
            watch,
            watch,
        ]
        return self._random.choice(requests)
