"""A TLS connection is closed only once, however it ends.

asyncio disables a TLS transport at its second ``close``. Later calls then raise
AttributeError, or do nothing, depending on the call and on Python's patch release.
"""

import asyncio
import socket
import ssl
from asyncio.sslproto import _SSLProtocolTransport
from contextlib import asynccontextmanager, suppress
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
import uvloop

from tests.transports.support import (
    LocalServer,
    assert_no_library_warnings,
    grpc_and_tcp,
)

STEPS = range(6)
"""The iterations of the loop between the client's last bytes and the server's stop."""
REQUEST = b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"

both_loops = pytest.mark.parametrize("virtual_time", [None, uvloop.new_event_loop])


@pytest.fixture(autouse=True)
def refuse_second_close(monkeypatch, logs):
    close, repeated = _SSLProtocolTransport.close, []

    def checked_close(transport):
        # A failed handshake's transport never reaches a protocol. In Python 3.14,
        # ``is_closing`` is also true if only the socket is closing.
        if transport._closed and transport.get_extra_info("ssl_object"):
            repeated.append(transport)
        close(transport)

    monkeypatch.setattr(_SSLProtocolTransport, "close", checked_close)
    yield
    assert not repeated
    assert_no_library_warnings(logs)


@asynccontextmanager
async def last_flight(url, context, data):
    """Send the end of a TLS 1.3 handshake, the data and close_notify in one packet."""
    loop = asyncio.get_running_loop()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_hostname="localhost")
    with socket.create_connection(("127.0.0.1", urlsplit(url).port)) as sock:
        sock.setblocking(False)
        while True:
            with suppress(ssl.SSLWantReadError):
                tls.do_handshake()
                break
            sock.sendall(outgoing.read())
            incoming.write(await loop.sock_recv(sock, 1 << 16))
        tls.write(data)
        with suppress(ssl.SSLWantReadError):
            tls.unwrap()
        sock.sendall(outgoing.read())
        yield sock


async def read_to_end(sock):
    with suppress(ConnectionResetError):
        while await asyncio.get_running_loop().sock_recv(sock, 1 << 16):
            pass


@grpc_and_tcp
@both_loops
@pytest.mark.parametrize("data", [b"", b"junk\r\n" * 9], ids=["no data", "junk"])
async def test_server_stops_as_a_handshake_ends(ca, kind, data, virtual_time):
    """The stop may fall between the handshake and the end of the accept."""
    for steps in STEPS:
        server = LocalServer(kind, tls=ca.server_tls())
        async with server, last_flight(server.url, ca.ssl_context(), data) as sock:
            for _ in range(steps):
                await asyncio.sleep(0)
            await server.impl.drain(0)
            await read_to_end(sock)


@grpc_and_tcp
@both_loops
async def test_server_stops_during_a_handshake(ca, kind, virtual_time, monkeypatch):
    """The stop does not wait for a silent client's handshake to time out."""
    monkeypatch.setattr("revstore_net.listen.HANDSHAKE_TIMEOUT_S", 1e6)
    for steps in STEPS:
        async with LocalServer(kind, tls=ca.server_tls()) as server:
            address = "127.0.0.1", urlsplit(server.url).port
            with socket.create_connection(address) as sock:
                sock.setblocking(False)
                for _ in range(steps):
                    await asyncio.sleep(0)
                await server.impl.drain(0)
                await read_to_end(sock)


@both_loops
async def test_http_response_after_the_client_said_goodbye(ca, virtual_time):
    """The response finds the transport closing, because of the close_notify."""
    served = []

    def serve(method, target, headers, body, respond, secure):
        served.append(target)
        asyncio.get_running_loop().call_soon(respond, 200, {}, b"late")

    http = Mock(serve=serve)
    server = LocalServer("grpc", tls=ca.server_tls(), http=http)
    async with server, last_flight(server.url, ca.ssl_context(), REQUEST) as sock:
        await read_to_end(sock)
    assert served == ["/"]
