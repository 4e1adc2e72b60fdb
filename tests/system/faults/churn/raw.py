"""Connections that a client abandons at any stage of a request."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from dataclasses import dataclass

import hpack
from google.protobuf.json_format import MessageToJson
from google.protobuf.message import Message

from revstore.errors import ApiError, Code
from revstore_http2.codes import PREFACE, FrameType
from tests.support.http2 import wire

STAGES = ("connected", "half sent", "sent", "answered")


@dataclass(frozen=True)
class Request:
    method: str
    gateway_path: str
    message: Message
    is_stream: bool = False


def encode_grpc(request: Request, token: str) -> bytes:
    fields = wire.call_fields(request.method, ("token", token))
    head = hpack.Encoder().encode(fields, huffman=False)
    body = wire.message(request.message.SerializeToString())
    return (
        PREFACE
        + wire.settings()
        + wire.frame(FrameType.HEADERS, wire.END_HEADERS, 1, head)
        + wire.data(1, body, 0 if request.is_stream else wire.END)
    )


def encode_http(request: Request, token: str) -> bytes:
    body = MessageToJson(request.message, indent=None)
    return (
        f"POST {request.gateway_path} HTTP/1.1\r\nhost: x\r\n"
        f"authorization: {token}\r\ncontent-length: {len(body)}\r\n\r\n{body}"
    ).encode()


async def read_grpc(reader: asyncio.StreamReader) -> None:
    """Read up to the first message. Raises ApiError if the call failed."""
    while True:
        head = await reader.readexactly(9)
        payload = await reader.readexactly(int.from_bytes(head[:3]))
        (frame,) = wire.parse_frames(head + payload)
        is_last = frame.kind == FrameType.HEADERS and frame.flags & wire.END
        if is_last or b"rpc error" in payload:
            raise ApiError(Code.UNAVAILABLE, f"the call failed: {payload!r}")
        if frame.kind == FrameType.DATA:
            return


async def read_http(reader: asyncio.StreamReader) -> None:
    """Read into the first message. Raises ApiError if the call failed."""
    start = await reader.readuntil(b"}")
    if not start.startswith(b"HTTP/1.1 200") or b'"header"' not in start:
        raise ApiError(Code.UNAVAILABLE, f"the call failed: {start!r}")


PROTOCOLS = {"grpc": (encode_grpc, read_grpc), "http": (encode_http, read_http)}


async def abandon(
    address: tuple[str, int],
    tls: ssl.SSLContext | None,
    protocol: str,
    request: Request,
    token: str,
    stage: str,
    fraction: float,
    reset: bool,
) -> None:
    """Connect, proceed to ``stage``, and close or reset the connection.

    ``fraction`` is the part of the request that "half sent" sends.
    """
    encode, read = PROTOCOLS[protocol]
    data = encode(request, token)
    sizes = {"connected": 0, "half sent": int(fraction * len(data))}
    reader, writer = await asyncio.open_connection(*address, ssl=tls)
    try:
        writer.write(data[: sizes.get(stage)])
        await writer.drain()
        if stage == "answered":
            await read(reader)
    finally:
        if reset and not writer.is_closing():
            linger = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
            writer.get_extra_info("socket").setsockopt(*linger)
            writer.transport.abort()
        writer.close()
        await asyncio.gather(writer.wait_closed(), return_exceptions=True)
