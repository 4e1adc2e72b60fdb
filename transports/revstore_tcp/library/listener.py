"""Incoming connections through ``FramedTransport.listen``.

Many libraries close their connections together with their listener. It therefore stays
open until ``release``, and connections that arrive after ``close`` are dropped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from functools import partial
from ssl import SSL_ERROR_SSL, SSLError
from typing import TYPE_CHECKING, Any

from revstore.errors import ConfigError, PluginError
from revstore.interfaces.plugin_tools import get_logger, open_file_limit
from revstore_net.addresses import Address, host_port, numeric_host
from revstore_net.link import CLOSE_S, HANDSHAKE_TIMEOUT_S, fail_future, wait_all, wake
from revstore_net.listen import Audience, BaseListener
from revstore_tcp.byte_connection import ByteConnection, Endpoint, Serve
from revstore_tcp.library.adapter import (
    ConnectionAdapter,
    as_os_error,
    closing,
    remote_address,
)

if TYPE_CHECKING:
    from revstore_net.tls import FileContext
    from revstore_net.watched_files import Poller
    from revstore_tcp.library.encryption import EndpointContext

_log = get_logger(__name__)


class LibraryListener(BaseListener):
    """Keeps a plugin's listeners open, each in one task, and serves their connections."""

    def __init__(
        self,
        audience: Audience,
        listen: Callable[[Endpoint, Serve], AbstractAsyncContextManager[int]],
        takes_ssl_context: bool,
        class_name: str,
    ) -> None:
        super().__init__(audience)
        self._listen_with_library = listen
        self._takes_ssl_context = takes_ssl_context
        self._class_name = class_name
        """The name of the plugin's class, for the errors about its mistakes."""
        self._factory: Callable[[], asyncio.Protocol] = asyncio.Protocol
        self._poller: Poller | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False
        self._is_released = asyncio.Event()
        self._connections_max = 0
        self._connections: set[asyncio.Future[None]] = set()
        """One future for each connection, which is resolved once it is closed."""
        self._handshakes: set[asyncio.Timeout] = set()

    async def start(
        self,
        addresses: Sequence[Address],
        factory: Callable[[], asyncio.Protocol],
        context: FileContext | None,
    ) -> None:
        self._factory = factory
        self._connections_max = open_file_limit.available(self._reserved_fds)
        try:
            for address in addresses:
                await self._listen(address, context if address.tls else None)
        except BaseException:
            self.close()
            await self.release()
            raise
        if context is not None:
            from revstore_net.watched_files import Poller

            self._poller = Poller(context.watched)

    def close(self) -> None:
        self._is_closed = True
        if self._poller is not None:
            self._poller.close()
        for deadline in self._handshakes:
            if not deadline.expired():
                deadline.reschedule(self._loop.time())

    async def wait_closed(self) -> None:
        """Return at once, because no protocol is started after ``close``."""

    async def release(self) -> None:
        await wait_all(self._connections, 2 * CLOSE_S)
        self._is_released.set()
        # A library may wait for callers that have not finished its own handshake.
        await wait_all(self._tasks, CLOSE_S)
        for task in self._tasks:
            task.cancel()
        await wait_all(self._tasks, CLOSE_S)

    async def _listen(self, address: Address, context: FileContext | None) -> None:
        tls = offered = None
        if context is not None:
            from revstore_tcp.library.encryption import EndpointContext

            tls = EndpointContext.make(context)
            if self._takes_ssl_context:
                tls.on_failure = partial(self._log_failed_handshake, "unknown")
                offered = tls
        authority = host_port(address.host, address.port)
        endpoint = Endpoint(numeric_host(address), address.port, authority, offered)
        port: asyncio.Future[int] = self._loop.create_future()
        work = self._keep_listening(endpoint, partial(self._serve, tls), port)
        self._tasks.append(self._loop.create_task(work))
        try:
            self.urls.append(address.bound_url(await port))
        except OSError as error:
            reason = error.strerror or str(error)
            raise ConfigError(f"cannot listen on {address.url!r}: {reason}") from error

    async def _keep_listening(
        self, endpoint: Endpoint, serve: Serve, result: asyncio.Future[int]
    ) -> None:
        try:
            async with self._listen_with_library(endpoint, serve) as port:
                if reason := _listening_error(endpoint, port):
                    raise PluginError(f"{self._class_name}.{reason}")
                if not result.done():
                    result.set_result(port)
                await self._is_released.wait()
        except Exception as error:
            if result.done():
                _log.exception("a listener failed", address=endpoint.authority)
            else:
                fail_future(result, as_os_error(error))
        finally:
            fail_future(result, ConnectionAbortedError("the attempt was cancelled"))

    async def _serve(
        self, tls: EndpointContext | None, connection: ByteConnection
    ) -> None:
        with self._counted(), ExitStack() as after_close:
            async with closing(connection):
                adapter = await self._admit(connection, tls)
                if adapter is not None and not self._is_closed:
                    adapter.start(self._factory())
                    after_close.callback(adapter.report_lost)
                    await adapter.run()

    @contextmanager
    def _counted(self) -> Iterator[None]:
        closed: asyncio.Future[None] = self._loop.create_future()
        self._connections.add(closed)
        try:
            yield
        finally:
            self._connections.discard(closed)
            wake(closed)

    async def _admit(
        self, connection: ByteConnection, tls: EndpointContext | None
    ) -> ConnectionAdapter | None:
        """Return an adapter for the connection, or None to reject it."""
        if self._is_closed:
            return None
        peer = "unknown"
        try:
            address = remote_address(connection)
            peer = host_port(*address)
            if len(self._connections) > self._connections_max:
                self._log_file_limit(peer, self._connections_max)
                return None
            extra: dict[str, Any] = {"peername": address}
            if tls is not None:
                connection, extra["peercert"] = await self._secure(connection, tls)
        except Exception as error:
            if not self._is_closed:
                self._log_failed_handshake(peer, as_os_error(error))
            return None
        return ConnectionAdapter(connection, extra)

    async def _secure(
        self, connection: ByteConnection, tls: EndpointContext
    ) -> tuple[ByteConnection, object]:
        """Return the encrypted connection and its certificate. Raises: anything."""
        is_encrypted = self._takes_ssl_context
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S) as deadline:
            self._handshakes.add(deadline)
            try:
                connection, made = await tls.secure(connection, is_encrypted)
                if is_encrypted:
                    # The library's handshake could not wait for the files to be read.
                    await tls.files.refresh()
                    if reason := tls.files.outdated_error(made):
                        raise SSLError(SSL_ERROR_SSL, f"certificate rejected: {reason}")
            finally:
                self._handshakes.discard(deadline)
        return connection, made.getpeercert()


def _listening_error(endpoint: Endpoint, port: object) -> str:
    """Return the mistake that a plugin's ``listen`` has made, or ""."""
    if endpoint._ignores_tls:
        return (
            "listen would accept plaintext: pass endpoint.ssl_context to the library, "
            "or at least read it, before yielding"
        )
    if not isinstance(port, int) or not port:
        return f"listen must yield the port that it has bound, not {port!r}"
    return ""
