"""An HTTP request that has ended is freed at once, without the garbage collector.

A server rarely collects cycles, and never closes an idle connection on a timer. Either
kind of reference once let clients without a login fill its memory with request bodies.
"""

import asyncio
import gc
import json
import logging
from base64 import b64encode
from collections import Counter
from itertools import product

import hpack
import pytest

from revstore.interfaces.transport import SMALL_RESPONSE_BYTES, ServeOptions
from revstore_features.gateway.gateway import Exchange
from revstore_features.gateway.plugin import UPLOAD_PATHS, add_gateway
from revstore_features.gateway.requests import CHEAP_VALUES_MAX, INLINE_BYTES_MAX, Body
from revstore_features.gateway.streams import StreamBody
from revstore_features.gateway.uploads import UploadReader
from revstore_grpc.limits import PLAIN_REQUESTS_PER_TURN
from revstore_grpc.plain_http import Http2Response
from revstore_grpc.server import GrpcServer, connection_limits
from revstore_http2.codes import PREFACE, FrameType, Setting
from revstore_member.api.http import HttpCall, HttpRoutes
from revstore_member.api.inprocess import DirectCall, DirectStream
from tests.support.http2.wire import (
    END,
    END_HEADERS,
    data,
    frame,
    rst,
    settings,
    split,
    window,
)
from tests.support.members.fixtures import member
from tests.transports.virtual import ReadPipe

__all__ = ["member"]

pytestmark = pytest.mark.usefixtures("virtual_time")

PER_REQUEST = (
    Body,
    DirectCall,
    DirectStream,
    Exchange,
    Http2Response,
    HttpCall,
    StreamBody,
    UploadReader,
)


def encoded(text):
    return b64encode(text.encode()).decode()


EVERYTHING = {"key": encoded("a"), "range_end": encoded("z")}
REQUESTS = {
    "get": ("/v3/kv/range", {"key": encoded("missing")}),
    "list": ("/v3/kv/range", EVERYTHING),
    "put": ("/v3/kv/put", {"key": encoded("0"), "value": encoded("v")}),
    "txn": ("/v3/kv/txn", {"success": [{"request_range": EVERYTHING}]}),
    "failure": ("/v3/kv/range", {**EVERYTHING, "revision": 1_000_000}),
    "wrong type": ("/v3/kv/range", {"key": 1}),
    "many values": ("/v3/kv/range", {"key": "YQ==", "x": [0] * CHEAP_VALUES_MAX}),
    "watch": ("/v3/watch", {"create_request": {**EVERYTHING, "start_revision": 1}}),
    "renewal": ("/v3/lease/keepalive", {"ID": 1}),
    "snapshot": ("/v3/maintenance/snapshot", {}),
    "lock": ("/v3/lock/lock", {"name": encoded("0")}),
    "observe": ("/v3/election/observe", {"name": encoded("1")}),
    "unknown path": ("/v3/nothing", {}),
    "exception": ("/broken", {}),
}
SUFFIXES = {"small": b"", "large": b" " * INLINE_BYTES_MAX, "malformed": b"{]"}
HEADERS = ({}, {"grpc-metadata-hasleader": "true"}, {"authorization": "wrong"})
PROTOCOLS = ("HTTP/1.1", "HTTP/2", "unfinished HTTP/2", "unread HTTP/2")
CLIENT_ENDINGS = ("cancel", "early cancel", "disconnect", "early disconnect")
"""An early one comes before the member has done any deferred work."""
SERVER_ENDINGS = ("timeout", "early timeout", "drain")


class TimedRoutes(HttpRoutes):
    """Gives every request a deadline."""

    def serve(self, method, target, headers, *args, **options):
        headers = {**headers, "grpc-timeout": "5S"}
        return super().serve(method, target, headers, *args, **options)


class Client:
    """An in-memory connection to a member's gateway."""

    def __init__(self, member):
        self.member = member
        self.routes = TimedRoutes()
        self.routes.register("/broken", lambda call: 1 / 0)
        add_gateway(self.routes, member.replica, member.services, 1 << 20, 128)
        options = ServeOptions(urls=(), http=self.routes, upload_paths=UPLOAD_PATHS)
        self.server = GrpcServer({}, connection_limits(options), self.routes)
        self.pipe = None
        self.machines = []
        """Each connection's HTTP/2 state, which is a small cycle of its own."""

    def connect(self):
        link = self.server.make_link()
        self.machines.append(link.connection)
        self.pipe = ReadPipe(link)
        self.pipe.set_write_buffer_limits = lambda *args, **limits: None
        self.pipe.write = len
        link.connection_made(self.pipe)

    def send(self, protocol, path, headers, body):
        if protocol == "HTTP/1.1":
            fields = {"host": "t", "content-length": len(body), **headers}
            lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
            self.pipe.receive(f"POST {path} HTTP/1.1\r\n{lines}\r\n".encode() + body)
            return
        fields = {":method": "POST", ":scheme": "http", ":path": path, **headers}
        head = frame(FrameType.HEADERS, END_HEADERS, 1, hpack.Encoder().encode(fields))
        size = 0 if protocol == "unread HTTP/2" else 1 << 30
        credit = settings((Setting.INITIAL_WINDOW_SIZE, size)) + window(0, 1 << 30)
        self.pipe.receive(PREFACE + credit + head)
        for piece in split(body, 16_000):
            self.pipe.receive(data(1, piece))
        if protocol != "unfinished HTTP/2":
            self.pipe.receive(data(1, b"", END))

    async def run(self):
        """Take turns with the member until only its timer for deadlines is left."""
        for _ in range(10):
            for _ in range(20):
                self.member.turn()
            await asyncio.sleep(0)

    async def end(self, protocol, ending):
        """End the request, if it is still open. Keep the connection if possible."""
        if not ending.startswith("early"):
            await self.run()
        if ending.endswith("timeout"):
            self.member.clock.time += 10
        elif ending == "drain":
            self.routes.drain()
        elif protocol == "HTTP/1.1" or ending.endswith("disconnect"):
            await self.disconnect()
        else:
            self.pipe.receive(rst(1))
        await self.run()

    async def disconnect(self):
        self.pipe.close()
        await asyncio.sleep(0)
        self.pipe.set_protocol(None)  # As a real transport does.


@pytest.fixture
def no_collector():
    """Turn off the collector, and the logs, whose records would keep tracebacks."""
    logging.disable()
    gc.collect()
    gc.freeze()
    gc.disable()
    yield
    gc.enable()
    logging.disable(logging.NOTSET)


def is_body(value):
    """Return True for a part of a padded request, or of a large response."""
    if type(value) not in (bytes, bytearray):
        return False
    return b" " * 100 in value or b"A" * 100 in value


def survivors():
    """Count the objects and bodies of requests, reachable or not."""
    objects = gc.get_objects()
    found = [each for each in objects if type(each) in PER_REQUEST]
    found += filter(is_body, gc.get_referents(*objects))
    return Counter(type(each).__name__ for each in found)


def cyclic_garbage():
    """Count the objects that only the collector can free."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    found = Counter(type(each).__name__ for each in gc.garbage)
    gc.garbage.clear()
    gc.collect()
    return found


@pytest.mark.slow
@pytest.mark.sample("list-HTTP/*", "watch-*", "lock-HTTP/2")
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("name", REQUESTS)
async def test_ended_request_is_freed(member, protocol, name):
    """Nothing of a request is left on its connection, or in a cycle."""
    member.put(b"b", bytes(SMALL_RESPONSE_BYTES + 1))
    client = Client(member)
    path, request = REQUESTS[name]
    endings = CLIENT_ENDINGS + SERVER_ENDINGS
    if protocol.startswith("unread") or (
        protocol.startswith("unfinished") and path not in UPLOAD_PATHS
    ):
        endings = CLIENT_ENDINGS  # The transport is still waiting for the client.
    cyclic_garbage()
    for case in product(SUFFIXES, HEADERS, endings):
        suffix, headers, ending = case
        client.connect()
        client.send(
            protocol,
            path,
            headers,
            json.dumps(request).encode() + SUFFIXES[suffix],
        )
        await client.end(protocol, ending)
        assert not survivors(), case
        await client.disconnect()
        assert not cyclic_garbage(), case
        gc.freeze()  # The next case need not search these objects again.


@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize(
    "rest",
    [
        b"transfer-encoding: chunked\r\n\r\n2\r\n{}\r\nnonsense\r\n",
        b"content-length: 99999999999\r\n\r\n",
        b"content-length: 9\r\n\r\n{}",
        b"no colon\r\n\r\n",
    ],
)
async def test_invalid_request_is_freed(member, rest):
    """The exception for a malformed request does not keep the connection's input."""
    client = Client(member)
    client.connect()
    cyclic_garbage()
    client.pipe.receive(b"POST /v3/kv/range HTTP/1.1\r\nhost: t\r\n" + rest)
    await client.disconnect()
    assert not cyclic_garbage()


@pytest.mark.usefixtures("no_collector")
async def test_open_watch_drops_its_body(member):
    """A padded request costs no memory for the lifetime of its watch."""
    client = Client(member)
    client.connect()
    client.send("HTTP/1.1", "/v3/watch", {}, b"{}" + SUFFIXES["large"])
    await client.run()
    assert [each.body for each in gc.get_objects() if type(each) is HttpCall] == [b""]
    await client.disconnect()


@pytest.mark.parametrize("flags", [0, END])
async def test_flood_of_requests_gives_up_its_turn(member, flags):
    """Reading waits for the next iteration, in which the ended responses are freed."""
    client = Client(member)
    client.connect()
    calls = []
    client.pipe.pause_reading = lambda: calls.append("pause")
    client.pipe.resume_reading = lambda: calls.append("resume")
    client.pipe.receive(PREFACE + settings())
    fields = {":method": "POST", ":scheme": "http", ":path": "/v3/lease/keepalive"}
    block = hpack.Encoder().encode(fields)
    for stream_id in range(1, 2 * PLAIN_REQUESTS_PER_TURN, 2):
        assert not calls
        head = frame(FrameType.HEADERS, END_HEADERS, stream_id, block)
        client.pipe.receive(head + data(stream_id, b"{", flags))
    assert calls == ["pause"]
    await asyncio.sleep(0)
    assert calls == ["pause", "resume"]
    await client.disconnect()
