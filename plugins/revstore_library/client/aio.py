"""The asyncio client: ``revstore.aio.connect`` and ``AsyncClient``."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from random import Random, SystemRandom
from typing import Any, overload

from google.protobuf.message import Message
from msgspec import UNSET, UnsetType

from revstore.common.closing import AsyncOpening
from revstore.errors import UsageError
from revstore.interfaces.channel import ChannelOptions, ChannelTls
from revstore.plugin.manager import PluginManager
from revstore_library.client.admin import AuthAdmin, Cluster, Maintenance
from revstore_library.client.caller import CallOptions
from revstore_library.client.connection import (
    AsyncClusterConnection,
    ResourceOwner,
)
from revstore_library.client.dialing import DialSettings
from revstore_library.client.endpoints import (
    parse_endpoints,
    preferred_urls,
    with_absolute_paths,
)
from revstore_library.client.pool import OpenChannel
from revstore_library.store.aio.store import AsyncBaseStore, AsyncStore, AsyncTypedStore
from revstore_library.store.arguments import deadline_after
from revstore_library.store.codec_interface import Codec, check_codec
from revstore_library.store.methods import Method, Response
from revstore_library.store.values import T

KEEPALIVE_S = 10.0
KEEPALIVE_TIMEOUT_S = 5.0


class AsyncClient(AsyncStore):
    """A cluster client, bound to one event loop.

    Any call can also raise ``Unavailable`` if no endpoint was reachable in time,
    ``ApiError`` if the cluster returned an error, or ``OutcomeUnknown`` if a write was
    sent but not acknowledged. Such writes are never retried automatically.
    """

    _connection: AsyncClusterConnection

    def __init__(self, connection: AsyncClusterConnection) -> None:
        super().__init__(connection)
        self.cluster = Cluster(connection, connection.options)
        self.maintenance = Maintenance(connection, connection.options)
        self.auth = AuthAdmin(connection, connection.options)

    def with_options(
        self,
        *,
        timeout_s: float | UnsetType | None = UNSET,
        require_leader: bool | UnsetType = UNSET,
        serializable: bool | UnsetType = UNSET,
    ) -> AsyncClient:
        """Return a client with different options that shares this one's connections.

        ``serializable`` reads skip the quorum check, so they may be stale.
        """
        old = self._connection.options
        new = CallOptions(
            old.timeout_s if timeout_s is UNSET else timeout_s,
            old.require_leader if require_leader is UNSET else require_leader,
            old.serializable if serializable is UNSET else serializable,
        )
        return AsyncClient(AsyncClusterConnection(self._connection.owner, new))

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints in use."""
        return self._connection.owner.urls

    async def sync_endpoints(self) -> tuple[str, ...]:
        """Replace the endpoints with the voting members' client URLs, if any.

        URLs whose scheme is already in use are preferred. A client that uses TLS leaves
        out those without it.
        """
        members = await self.cluster.members()
        voters = [member for member in members if not member.is_learner]
        if urls := preferred_urls(voters, self.endpoints):
            self.use_endpoints(urls)
        return self.endpoints

    def use_endpoints(self, urls: Iterable[str]) -> None:
        """Replace the endpoints. Raises: ConfigError, UsageError."""
        self._connection.caller.pool.replace(tuple(urls))

    async def call_endpoint(
        self, url: str, method: Method[Response], request: Message, options: CallOptions
    ) -> Response:
        """Send a raw request to a specific endpoint. Raises: ApiError, Unavailable."""
        return await self._connection.caller.call(method, request, options, url)


@overload
def connect(
    endpoints: str | Sequence[str], *, codec: Codec[T], **options: Any
) -> AsyncOpening[AsyncTypedStore[T]]: ...
@overload
def connect(
    endpoints: str | Sequence[str],
    *,
    user: str = "",
    password: str = "",
    tls: ChannelTls | None = None,
    transport: str | None = None,
    timeout_s: float | None = 10.0,
    connect_timeout_s: float = 5.0,
    require_leader: bool = False,
    plugins: PluginManager | None = None,
    random: Random | None = None,
    open_channel: OpenChannel | None = None,
    wait: bool = True,
) -> AsyncOpening[AsyncClient]: ...
def connect(
    endpoints: str | Sequence[str], *, codec: Codec[Any] | None = None, **options: Any
) -> AsyncOpening[Any]:
    """Connect to a revstore or etcd cluster, or to a single server.

    ``endpoints`` is a list or a comma-separated string of URLs: ``http://``,
    ``https://`` or ``unix://`` for gRPC, and ``tcp://`` or ``tcps://`` for the TCP
    transport. The client is ready as soon as one endpoint responds, and balances calls
    across the healthy ones. It is bound to the running event loop.

    ``codec``: converts values to and from your own types; see ``revstore.codecs``.
    ``user``, ``password``, ``tls``: the client's credentials, and the CA to trust. With
    ``tls``, an ``http://`` or ``tcp://`` endpoint is an error.
    ``timeout_s``: the timeout for each call, including retries; None disables it.
    ``wait=False``: don't wait for an endpoint; useful if the cluster may be down.

    Raises:
        Unavailable: no endpoint responded within ``connect_timeout_s``.
        ApiError: authentication failed.
        UsageError, ConfigError, PluginError: an argument is invalid.
    """

    async def open_store() -> AsyncBaseStore[Any, Any]:
        if codec is not None:
            check_codec(codec)
        client = await open_client(endpoints, **options)
        return client if codec is None else client.with_codec(codec)

    return AsyncOpening(open_store())


async def open_client(
    endpoints: str | Sequence[str],
    *,
    user: str = "",
    password: str = "",
    tls: ChannelTls | None = None,
    transport: str | None = None,
    timeout_s: float | None = 10.0,
    connect_timeout_s: float = 5.0,
    require_leader: bool = False,
    plugins: PluginManager | None = None,
    random: Random | None = None,
    open_channel: OpenChannel | None = None,
    wait: bool = True,
) -> AsyncClient:
    """Open a client; see ``connect``."""
    if not all(isinstance(text or "", str | bytes) for text in (user, password)):
        raise UsageError("user and password must be strings")
    if user and not password:
        raise UsageError(f"user {user!r} needs a password")
    urls = parse_endpoints(endpoints, secure=tls is not None)
    deadline_after(connect_timeout_s, "connect_timeout_s")
    call_options = CallOptions(timeout_s=timeout_s, require_leader=require_leader)
    channel = ChannelOptions(
        tls=None if tls is None else with_absolute_paths(tls),
        connect_timeout_s=connect_timeout_s,
        keepalive_s=KEEPALIVE_S,
        keepalive_timeout_s=KEEPALIVE_TIMEOUT_S,
    )
    settings = DialSettings(user, password, channel, transport, plugins, open_channel)
    caller = settings.make_caller(urls, random or SystemRandom())
    try:
        if wait:
            await caller.pool.pick((), caller.deadline(connect_timeout_s))
            await caller.log_in(caller.deadline(timeout_s))
    except BaseException:
        await caller.pool.close()
        raise
    owner = ResourceOwner(settings, call_options)
    owner.adopt(caller)
    return AsyncClient(AsyncClusterConnection(owner, call_options))


def connection_of(client: AsyncClient) -> AsyncClusterConnection:
    """Return the connection, with the client's ``caller`` and its call ``options``."""
    return client._connection
