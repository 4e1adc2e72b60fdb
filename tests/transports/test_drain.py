"""A stopping server delivers its last responses, however slow the network is.

A socket that is closed answers the client's next frame with a reset, which discards
what the kernel has not sent yet.
"""

import asyncio

import pytest

from revstore_conformance.transport.relay import Relay
from revstore_conformance.transport.server import TIMEOUT_S, with_timeout
from tests.transports.support import PARK, LocalServer, all_servers


@all_servers
@pytest.mark.parametrize("size", [1 << 19, 1 << 21])
async def test_last_response_crosses_a_slow_network(kind, size):
    """The call ends after the goodbyes, with a response that the kernel can buffer."""
    async with LocalServer(kind) as server, Relay(server.url) as relay:
        url = await relay.open()
        call = asyncio.create_task(server.channel(url=url).unary(PARK, b""))
        await server.wait_parked()
        drain = asyncio.create_task(server.impl.drain(TIMEOUT_S))
        await asyncio.sleep(0.05)  # Lets the two sides finish their goodbyes.
        relay.read_bytes = 512
        server.parked[0].reply(bytes(size))
        assert len(await with_timeout(call)) == size
        await with_timeout(drain)
