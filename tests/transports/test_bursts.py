"""Messages that a stream sends in one turn of the loop arrive whole and in order."""

import asyncio
import random

import pytest

from revstore.errors import ApiError
from revstore.interfaces.transport import StreamHandler
from revstore_conformance.transport.server import receive, server_stream
from tests.transports.support import LocalServer

PATH = "/t.S/Burst"
ERROR = ApiError(11, "out of range")


@pytest.mark.parametrize("ending", ["finish", "fail", "none"])
@pytest.mark.parametrize("seed", range(3))
async def test_mixed_sizes_arrive_in_order(seed, ending):
    """Small ones are held back, but never past a large one, the status or the turn."""
    rng = random.Random(seed)
    sizes = (0, 1, 100, 100, 100, 4096, 4097, 40_000)
    turns = [[rng.randbytes(rng.choice(sizes)) for _ in range(40)] for _ in range(3)]
    turns[-1] += b"small", b"last"

    def send_turn(stream, number):
        for message in turns[number]:
            stream.send(message)
        if number + 1 < len(turns):
            asyncio.get_running_loop().call_soon(send_turn, stream, number + 1)
        elif ending == "finish":
            stream.finish()
        elif ending == "fail":
            stream.fail(ERROR)

    def open_stream(stream):
        send_turn(stream, 0)
        return StreamHandler()

    async with LocalServer("grpc", server_stream(PATH, open_stream)) as server:
        stream = await server.channel().server_stream(PATH, b"")
        expected = [message for turn in turns for message in turn]
        assert [await receive(stream) for _ in expected] == expected
        if ending == "finish":
            assert await receive(stream) is None
        elif ending == "fail":
            with pytest.raises(ApiError, match="out of range"):
                await receive(stream)
        else:
            await stream.cancel()
