"""Interoperability with an independent implementation, python-hyper's h2."""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import Any

import h2.config
import h2.connection
import h2.events
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore_http2.client import ClientConnection
from revstore_http2.codes import Setting
from revstore_http2.events import (
    CallEnded,
    Event,
    HalfClosed,
    MessageReceived,
    Request,
    ResponseStarted,
    StreamStarted,
    Writable,
)
from revstore_http2.limits import Limits
from revstore_http2.server import ServerConnection
from tests.support.http2.wire import (
    HEAD,
    OK,
    STREAM,
    UNARY,
    call_fields,
    flush,
    message,
    route,
    select,
    types,
)

SIZES = (0, 1, 5, 100, 5000, 70_000, 300_000)
LIMITS = Limits(
    message_bytes_max=300_000,
    stream_window_bytes=40_000,
    connection_window_bytes=100_000,
    unfinished_bytes_max=700_000,
    output_bytes_max=50_000,
    stream_high_bytes=100_000,
    stream_low_bytes=50_000,
)
SETTINGS = {
    Setting.INITIAL_WINDOW_SIZE: (100, 200_000),
    Setting.HEADER_TABLE_SIZE: (0, 100, 4096),
}
STEPS_MAX = 20_000
"""A run that takes more steps is considered hung."""


class H2Peer:
    """An h2 endpoint, linked to ours by a network that fragments data at random."""

    def __init__(self, seed: int, client_side: bool) -> None:
        self.random = Random(seed)
        config = h2.config.H2Configuration(client_side, header_encoding="utf-8")
        self.h2 = h2.connection.H2Connection(config)
        self.h2.initiate_connection()
        self.inbound, self.outbound = bytearray(), bytearray()
        self.heads: dict[int, Any] = {}
        self.trailers: dict[int, Any] = {}
        self.content: dict[int, bytes] = defaultdict(bytes)
        self.ended: set[int] = set()
        self.unacked: list[tuple[int, int]] = []
        self.settings_acked = False

    def transmit(self) -> bytes:
        """Return the next chunk for our endpoint, which may be empty."""
        return self._fragment(self.outbound, self.h2.data_to_send())

    def receive(self, data: bytes) -> None:
        for event in self.h2.receive_data(self._fragment(self.inbound, data)):
            match event:
                case h2.events.RequestReceived():
                    self.heads[event.stream_id] = dict(event.headers)
                    self.content[event.stream_id] = b""
                    self.h2.send_headers(event.stream_id, HEAD)
                case h2.events.ResponseReceived():
                    self.heads[event.stream_id] = dict(event.headers)
                case h2.events.TrailersReceived():
                    self.trailers[event.stream_id] = dict(event.headers)
                case h2.events.DataReceived():
                    self.content[event.stream_id] += event.data
                    self.unacked.append((event.flow_controlled_length, event.stream_id))
                case h2.events.StreamEnded():
                    self.ended.add(event.stream_id)
                case h2.events.SettingsAcknowledged():
                    self.settings_acked = True
                case _:
                    failure = h2.events.StreamReset | h2.events.ConnectionTerminated
                    assert not isinstance(event, failure), event

    def ack_data(self) -> None:
        while self.unacked:
            self.h2.acknowledge_received_data(*self.unacked.pop(0))

    def change_setting(self, key: int, value: int) -> None:
        # One at a time: h2 applies the first ack to all pending settings.
        if self.settings_acked:
            self.settings_acked = False
            self.h2.update_settings({key: value})

    def frame_size(self, stream_id: int) -> int:
        """Pick a DATA size that fits the windows."""
        size = self.random.choice((10, 1000, self.h2.max_outbound_frame_size))
        return min(size, self.h2.local_flow_control_window(stream_id))

    def _fragment(self, buffer: bytearray, data: bytes) -> bytes:
        buffer += data
        chunk = bytes(buffer[: self.random.choice((0, 1, 10, 100, 5000, 100_000))])
        del buffer[: len(chunk)]
        return chunk


def _random_call(random: Random) -> tuple[str, list[bytes]]:
    path = random.choice((UNARY, STREAM))
    count = 1 if path == UNARY else random.randrange(4)
    return path, [random.randbytes(random.choice(SIZES)) for _ in range(count)]


class H2Client(H2Peer):
    """Makes concurrent calls and expects each message to be echoed."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, client_side=True)
        self.calls = self.random.randrange(1, 15)
        self.unsent: dict[int, bytes] = {}
        self.expected: dict[int, bytes] = {}

    def act(self) -> None:
        random = self.random
        match random.randrange(6):
            case 0 if len(self.expected) < self.calls:
                self._call()
            case 1 if random.random() < 0.1:
                key = random.choice(list(SETTINGS))
                self.change_setting(key, random.choice(SETTINGS[key]))
            case 2:
                self.ack_data()
            case _:
                if self.unsent:
                    self._send(random.choice(sorted(self.unsent)))

    def _call(self) -> None:
        stream_id = self.h2.get_next_available_stream_id()
        path, bodies = _random_call(self.random)
        fields = call_fields(path)
        if self.random.random() < 0.5:
            fields.append(("grpc-timeout", f"{self.random.randrange(1, 10**8)}u"))
        self.h2.send_headers(stream_id, fields)
        content = b"".join(map(message, bodies))
        self.unsent[stream_id] = self.expected[stream_id] = content

    def _send(self, stream_id: int) -> None:
        remaining, size = self.unsent.pop(stream_id), self.frame_size(stream_id)
        if size > 0 or not remaining:
            part, remaining = remaining[:size], remaining[size:]
            padded = self.random.random() < 0.1 and len(part) + 20 < size
            self.h2.send_data(stream_id, part, not remaining, 10 if padded else None)
        if remaining:
            self.unsent[stream_id] = remaining


def _serve(server: ServerConnection, events: list[Event]) -> None:
    for event in events:
        match event:
            case Request(stream_id):
                server.reply(stream_id, event.message)
            case MessageReceived(stream_id, body):
                queued = server.send(stream_id, body)
                assert queued >= 0
                if queued >= LIMITS.stream_high_bytes:
                    server.hold(stream_id)
            case Writable(stream_id):
                _serve(server, server.release(stream_id))
            case HalfClosed(stream_id):
                server.finish(stream_id)
            case _:
                assert isinstance(event, StreamStarted), event


@pytest.mark.slow
@settings(max_examples=25)
@given(st.integers(0, 2**32))
def test_h2_client(seed: int) -> None:
    """Our server completes every call from h2 and respects its windows."""
    client = H2Client(seed)
    server = ServerConnection(route, LIMITS, now=0.0)
    for _ in range(STEPS_MAX):
        if len(client.ended) == client.calls and not client.inbound + client.outbound:
            break
        client.act()
        _serve(server, server.receive(client.transmit(), 0.0))
        if client.random.random() < 0.1:
            server.pause()
        elif client.random.random() < 0.5:
            _serve(server, server.resume())
        client.receive(flush(server))
        _serve(server, server.take_pending())
    assert len(client.ended) == client.calls
    for stream_id, content in client.expected.items():
        assert client.content[stream_id] == content
        head = client.heads[stream_id]
        assert head.items() >= set(HEAD)
        assert client.trailers.get(stream_id, head)["grpc-status"] == "0"
    assert server.open_streams == server.queued_bytes == 0


class H2Server(H2Peer):
    """Echoes data until the client half-closes."""

    def act(self) -> None:
        random = self.random
        if random.random() < 0.3:
            self.ack_data()
        if random.random() < 0.02:
            # Only grow: h2 rejects an empty frame if the window is negative (6.9.2).
            size = self.h2.local_settings.initial_window_size
            size += random.choice((1, 50_000))
            self.change_setting(Setting.INITIAL_WINDOW_SIZE, size)
        if not self.content:
            return
        stream_id = random.choice(sorted(self.content))
        remaining, size = self.content[stream_id], self.frame_size(stream_id)
        if remaining and size > 0:
            self.h2.send_data(stream_id, remaining[:size])
            self.content[stream_id] = remaining = remaining[size:]
        if not remaining and stream_id in self.ended:
            del self.content[stream_id]
            trailers = [*OK, ("seen", self.heads[stream_id][":path"])]
            self.h2.send_headers(stream_id, trailers, end_stream=True)


@pytest.mark.slow
@settings(max_examples=25)
@given(st.integers(0, 2**32))
def test_h2_server(seed: int) -> None:
    """Our client completes every call against a randomized h2 server."""
    server = H2Server(seed, client_side=False)
    client = ClientConnection("h:1", LIMITS, now=0.0)
    random = server.random
    calls = random.randrange(1, 15)
    sent, unsent, events = {}, {}, []
    for _ in range(STEPS_MAX):
        if calls and random.random() < 0.2 and client.can_call:
            calls -= 1
            path, bodies = _random_call(random)
            if path == UNARY:
                stream_id = client.call(path, bodies[0], timeout_s=random.random())
            else:
                stream_id = client.call(path, pairs=[("n", str(calls))])
                unsent[stream_id] = list(bodies)
            sent[stream_id] = path, bodies
        for stream_id, remaining in unsent.items():
            if not remaining:
                client.half_close(stream_id)
            elif random.random() < 0.3:
                client.send(stream_id, remaining.pop(0))
        server.receive(flush(client))
        server.act()
        events += client.receive(server.transmit(), 0.0)
        if not calls and not client.open_streams:
            break
    assert set(types(events)) <= {ResponseStarted, MessageReceived, CallEnded, Writable}
    ends = {e.stream_id: (e.code, e.pairs) for e in select(CallEnded, events)}
    received = select(MessageReceived, events)
    for stream_id, (path, bodies) in sent.items():
        assert [e.message for e in received if e.stream_id == stream_id] == bodies
        assert ends[stream_id] == (0, (("seen", path),))
    assert client.open_streams == 0


def test_own_client_and_server() -> None:
    """Our client and server interoperate."""
    server = ServerConnection(route, LIMITS, now=0.0)
    client = ClientConnection("h:1", LIMITS, now=0.0)
    random = Random(1)
    expected = {}
    for _ in range(50):
        body = random.randbytes(random.choice(SIZES[:-1]))
        expected[client.call(UNARY, body, timeout_s=1.0)] = body
    events = []
    while sent := flush(client):
        _serve(server, server.receive(sent, 0.0))
        events += client.receive(flush(server), 0.0)
    assert {e.stream_id: e.message for e in select(MessageReceived, events)} == expected
    assert {e.code for e in select(CallEnded, events)} == {0}
