"""A scripted client for the streams of a ``GrpcServer``, without a socket."""

import asyncio
from collections import defaultdict

from revstore.interfaces.transport import ServeOptions
from revstore_grpc.server import GrpcServer, connection_limits
from revstore_http2.codes import PREFACE, FrameType
from tests.support.http2.wire import (
    ACK,
    Wire,
    call_fields,
    data,
    frame,
    message,
    parse_frames,
    settings,
)


def make_server(table, **options):
    return GrpcServer(table, connection_limits(ServeOptions(urls=(), **options)))


class Socket(asyncio.Transport):
    """A connection whose client reads everything at once."""

    def __init__(self, link):
        super().__init__()
        self._link = link
        self.writes = []

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def write(self, data):
        self.writes.append(data)

    def abort(self):
        self._link.connection_lost(None)


class StreamClient(Wire):
    """Sends frames to a new connection, and sorts the responses by stream."""

    def __init__(self, server, path, *values):
        self.link = server.make_link()
        super().__init__(self.link.connection)
        self._path = path
        self.socket = Socket(self.link)
        self._received = defaultdict(list)
        self.link.connection_made(self.socket)
        self.link.peer_name = "client:1"
        self.send(PREFACE, settings(*values), frame(FrameType.SETTINGS, ACK, 0))

    def start(self, stream_id, *messages, metadata=()):
        """Return the frames that open a stream and carry its first messages."""
        head = self.head(stream_id, call_fields(self._path, *metadata))
        return head + b"".join(data(stream_id, message(each)) for each in messages)

    def send(self, *pieces):
        self.link.data_received(b"".join(pieces))

    def received(self):
        """Return each stream's data and headers so far, and its reset's code."""
        self.link.flush()
        output = b"".join(self.socket.writes)
        self.socket.writes.clear()
        for each in parse_frames(output):
            parts = self._received[each.stream_id]
            if each.kind == FrameType.HEADERS:
                parts.append(dict(self.decode(each.payload)))
            elif each.kind == FrameType.RST_STREAM:
                parts.append(each.code)
            elif each.kind == FrameType.DATA:
                earlier = parts.pop() if isinstance(parts[-1], bytes) else b""
                parts.append(earlier + each.payload)
        return {key: list(parts) for key, parts in self._received.items() if parts}
