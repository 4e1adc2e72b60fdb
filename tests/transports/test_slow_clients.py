"""Clients that never read large responses, over real sockets with and without TLS."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import hpack
import pytest
from tests.http2.wire import (
    END,
    END_HEADERS,
    call_fields,
    data,
    frame,
    message,
    settings,
    window,
)
from tests.transports.server_support import ServerFactory, tls_options
from tests.transports.tcp_support import HELLO

from revstore.interfaces.channel import ChannelOptions, ChannelTls
from revstore.interfaces.transport import Call
from revstore_conformance.transport.clients import unary, until
from revstore_grpc import server as grpc_server
from revstore_grpc.transport import GrpcTransport
from revstore_http2.codes import PREFACE, WINDOW_MAX, WINDOW_START, FrameType, Setting
from revstore_net.backlog import Backlog
from revstore_tcp import framing, messages
from revstore_tcp import server as tcp_server
from revstore_tcp.transport import TcpTransport

RESPONSE_BYTES = 20_000_000
"""Larger than the kernel's socket buffers."""
BYTES_MAX = 3 * RESPONSE_BYTES
CLIENTS = 10

HTTP2_REQUEST = b"".join(
    (
        PREFACE,
        settings((Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX)),
        window(0, WINDOW_MAX - WINDOW_START),
        frame(
            FrameType.HEADERS,
            END_HEADERS,
            1,
            hpack.Encoder().encode(call_fields("/t.S/Get")),
        ),
        data(1, message(b"large"), END),
    )
)
TCP_REQUEST = HELLO + framing.frame(
    framing.record(
        framing.RecordType.OPEN,
        1,
        messages.write_open(b"/t.S/Get", b"", 0, b"large"),
        framing.Flag.BODY,
    )
)
KINDS = {
    "grpc": (GrpcTransport, grpc_server, "http", "https", HTTP2_REQUEST),
    "tcp": (TcpTransport, tcp_server, "tcp", "tcps", TCP_REQUEST),
}


@pytest.mark.parametrize("use_tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("kind", KINDS)
async def test_unread_responses(
    monkeypatch: pytest.MonkeyPatch, certificates: Path, kind: str, use_tls: bool
) -> None:
    """The backlog is bounded and freed on disconnect; other clients are served."""
    transport, server_module, plain, over_tls, request = KINDS[kind]
    backlogs: list[Backlog] = []
    requests: list[bytes] = []

    def make_backlog(time: Callable[[], float], **more: Any) -> Backlog:
        backlogs.append(Backlog(time, BYTES_MAX, **more))
        return backlogs[-1]

    def respond(call: Call, message: bytes) -> None:
        requests.append(message)
        call.reply(bytes(RESPONSE_BYTES if message == b"large" else 10))

    monkeypatch.setattr(server_module, "Backlog", make_backlog)
    context = None
    if use_tls:
        context = ssl.create_default_context(cafile=str(certificates / "ca.crt"))
        context.set_alpn_protocols(["h2"])
    url = f"{over_tls if use_tls else plain}://127.0.0.1:0"
    tls = tls_options(certificates) if use_tls else None
    factory = ServerFactory(transport)
    method = unary("/t.S/Get", respond)
    async with factory.serving(method, urls=[url], tls=tls) as server:
        backlog = backlogs[0]
        address = server.addresses()[0]
        port = int(address.rpartition(":")[2])
        idle = []
        for _ in range(CLIENTS):
            # A small limit makes the reader pause its socket early.
            _, writer = await asyncio.open_connection(
                "127.0.0.1", port, ssl=context, limit=1000
            )
            writer.write(request)
            idle.append(writer)
        await until(lambda: len(requests) == CLIENTS, "all requests")
        assert RESPONSE_BYTES // 2 < backlog.total <= BYTES_MAX
        trusted = ChannelTls(trusted_ca_file=str(certificates / "ca.crt"))
        options = ChannelOptions(tls=trusted if use_tls else None)
        async with transport().open_channel(address, options) as channel:
            assert await channel.unary("/t.S/Get", b"small") == bytes(10)
        for writer in idle:
            writer.transport.abort()
        await until(lambda: backlog.total == 0, "an empty backlog")
