"""Helpers for starting servers on any transport."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from revstore.errors import ConfigError
from revstore.interfaces.channel import Channel
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    ServeOptions,
    TlsOptions,
    Transport,
)
from revstore_conformance.transport.clients import TIMEOUT_S, make_table, unary
from revstore_grpcio.client import GrpcioClient

ECHO = unary("/t.S/Echo", lambda call, message: call.reply(message))


def run(test: Coroutine[Any, Any, None]) -> None:
    """Run a test coroutine with a timeout."""
    asyncio.run(asyncio.wait_for(test, 3 * TIMEOUT_S))


class ServerFactory:
    """Creates servers and channels for one transport."""

    def __init__(
        self,
        transport: Callable[[], Transport],
        scheme: str = "http",
        channel: Callable[[str], Channel] = GrpcioClient,
    ) -> None:
        self.scheme = scheme
        self.channel = channel
        self._transport = transport

    @property
    def local(self) -> str:
        """A loopback URL with an ephemeral port."""
        return f"{self.scheme}://127.0.0.1:0"

    @asynccontextmanager
    async def serving(
        self, *methods: Method, **options: Any
    ) -> AsyncIterator[ClientServer]:
        """Serve the given methods."""
        merged = {"urls": [self.local], **options}
        table = make_table(*(methods or (ECHO,)))
        server = await self._transport().serve_clients(table, ServeOptions(**merged))
        try:
            yield server
        finally:
            await server.drain(0)

    async def listen_error(self, *urls: str, tls: TlsOptions | None = None) -> str:
        """Assert that listening fails, and return the error message."""
        with pytest.raises(ConfigError) as caught:
            async with self.serving(urls=urls, tls=tls):
                pass
        return str(caught.value)


def tls_options(folder: Path, **changes: Any) -> TlsOptions:
    """Return TLS options for the server certificate in ``folder``."""
    settings: dict[str, Any] = {
        "cert_file": str(folder / "server.crt"),
        "key_file": str(folder / "server.key"),
        **changes,
    }
    return TlsOptions(**settings)


async def settled(seen: list[int]) -> int:
    """Wait until the list stops growing and return its length."""
    quiet, before = 0, -1
    while quiet < 50:
        quiet = quiet + 1 if len(seen) == before else 0
        before = len(seen)
        await asyncio.sleep(0.001)
    return before
