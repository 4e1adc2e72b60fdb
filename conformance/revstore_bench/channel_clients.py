"""Runs a workload's operations through a transport plugin's own client."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from revstore.errors import ApiError
from revstore.interfaces.channel import ChannelOptions
from revstore.plugin.manager import PluginManager
from revstore_bench.connection import TIMEOUT_S
from revstore_bench.parts import Part
from revstore_bench.remote import (
    COMPACT,
    IN_FLIGHT_MAX,
    KEEP_ALIVE,
    Request,
    is_out_of_turn,
)
from revstore_bench.timeline import Progress


class ChannelClients:
    """Concurrent callers that share one channel; the counterpart of ``Clients``."""

    def __init__(self, transport: Part, url: str, clients: int) -> None:
        self._clients = clients
        self._runner = asyncio.Runner()

        async def connect() -> None:
            options = transport.typed_options
            plugin = PluginManager().make_transport(transport.name, options)
            self._channel = plugin.open_channel(url, ChannelOptions())
            await self._channel.connect()

        self._runner.run(connect())

    def close(self) -> None:
        with self._runner:
            self._runner.run(self._channel.close())

    async def _call(self, request: Request) -> None:
        path, message = request
        if path == KEEP_ALIVE:
            await self._renew(message)
            return
        try:
            await self._channel.unary(path, message, timeout_s=TIMEOUT_S)
        except ApiError as error:
            if not (path == COMPACT and is_out_of_turn(str(error))):
                raise

    async def _renew(self, message: bytes) -> None:
        stream = await self._channel.bidi_stream(KEEP_ALIVE)
        await stream.send(message)
        await stream.receive()
        await stream.cancel()

    def run(self, requests: Sequence[Request]) -> Progress:
        """Send the requests in a closed loop, with one in flight per client."""
        progress, queue = Progress(), iter(requests)

        async def call_in_turn() -> None:
            for request in queue:
                await self._call(request)
                progress.append((time.perf_counter(), len(progress) + 1))

        async def call_all() -> None:
            await asyncio.gather(*(call_in_turn() for _ in range(self._clients)))

        self._runner.run(call_all())
        return progress

    def pace(self, requests: Sequence[Request], rate: float) -> list[float]:
        """Send the requests at a fixed rate; return their latencies in microseconds."""
        in_flight = asyncio.Semaphore(max(self._clients, IN_FLIGHT_MAX))

        async def timed(request: Request, due: float) -> float:
            async with in_flight:
                await self._call(request)
            return (time.perf_counter() - due) * 1e6

        async def call_all() -> list[float]:
            first, calls = time.perf_counter(), []
            for number, request in enumerate(requests):
                due = first + number / rate
                if (ahead := due - time.perf_counter()) > 0:
                    await asyncio.sleep(ahead)
                    due = time.perf_counter()  # The timer's lateness is no latency.
                calls.append(asyncio.create_task(timed(request, due)))
            return await asyncio.gather(*calls)

        return self._runner.run(call_all())
