"""Outgoing connections through ``FramedTransport.connect``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from revstore_net.addresses import Address, host_port
from revstore_net.link import CLOSE_S, Connector, LinkT, fail_future, wait_all
from revstore_tcp.byte_connection import ByteConnection, Endpoint
from revstore_tcp.library.adapter import ConnectionAdapter, as_os_error, closing

if TYPE_CHECKING:
    from revstore_net.tls import FileContext
    from revstore_tcp.library.encryption import EndpointContext


class LibraryConnector(Connector):
    """Gives each connection one task, from ``connect`` to ``close``."""

    def __init__(
        self,
        connect: Callable[[Endpoint], Awaitable[ByteConnection]],
        takes_ssl_context: bool,
    ) -> None:
        self._connect_with_library = connect
        self._takes_ssl_context = takes_ssl_context
        self._tasks: set[asyncio.Task[None]] = set()

    async def connect(
        self,
        address: Address,
        host: str,
        factory: Callable[[], LinkT],
        context: FileContext | None,
        server_name: str,
    ) -> LinkT:
        tls = None
        if context is not None:
            from revstore_tcp.library.encryption import EndpointContext

            tls = EndpointContext.make(context, server_name)
        authority = host_port(address.host, address.port)
        offered = tls if self._takes_ssl_context else None
        endpoint = Endpoint(host, address.port, authority, offered)
        result: asyncio.Future[LinkT] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(self._run(endpoint, tls, factory, result))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        try:
            return await result
        except asyncio.CancelledError:
            task.cancel()
            raise

    async def release(self) -> None:
        await wait_all(self._tasks, 2 * CLOSE_S)

    async def _run(
        self,
        endpoint: Endpoint,
        tls: EndpointContext | None,
        factory: Callable[[], LinkT],
        result: asyncio.Future[LinkT],
    ) -> None:
        try:
            connection = await self._connect_with_library(endpoint)
            with ExitStack() as after_close:
                async with closing(connection):
                    extra: dict[str, Any] = {"peername": (endpoint.host, endpoint.port)}
                    if tls is not None:
                        is_encrypted = self._takes_ssl_context
                        connection, made = await tls.secure(connection, is_encrypted)
                        extra["peercert"] = made.getpeercert()
                    if result.done():  # The caller has given up.
                        return
                    adapter = ConnectionAdapter(connection, extra)
                    adapter.start(link := factory())
                    after_close.callback(adapter.report_lost)
                    result.set_result(link)
                    await adapter.run()
        except Exception as error:
            fail_future(result, as_os_error(error))
        finally:
            fail_future(result, ConnectionAbortedError("the attempt was cancelled"))
