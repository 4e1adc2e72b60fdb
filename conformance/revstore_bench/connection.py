"""A minimal gRPC client, fast enough that benchmarks measure the server.

A regular Python client spends as much time per call as the server does. This one
implements just enough HTTP/2 (RFC 9113) for calls and streams, and buffers its output
until ``flush``. A failed call, a reset stream or a GOAWAY raises ``LoadError``, so a
server that returns errors fails the benchmark instead of looking fast.
"""

from __future__ import annotations

import socket
import ssl
from struct import Struct
from typing import Self

from google.protobuf.message import Message

from revstore_http2.hpack import Decoder, encode_plain

DATA = 0
HEADERS = 1
RESET = 3
SETTINGS = 4
PING = 6
GOAWAY = 7
WINDOW = 8
END_STREAM = 1
END_HEADERS = 4
ACK = 1
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
WINDOW_BYTES = 1 << 30
FRAME_BYTES = 16_384
"""Frame size that every server accepts."""
RECEIVE_BYTES = 1 << 20
TIMEOUT_S = 60.0

_pack_header = Struct(">HBBBI").pack
_unpack_header = Struct(">IBI").unpack_from
_WORD = Struct(">I")


class LoadError(RuntimeError):
    """The server returned an error or an invalid response."""


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    size = len(payload)
    return _pack_header(size >> 8, size & 0xFF, kind, flags, stream) + payload


class Connection:
    """A connection to localhost, over TLS if ``ca_file`` is given."""

    def __init__(
        self,
        port: int,
        ca_file: str = "",
        token: str = "",
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if ca_file:
            tls = ssl.create_default_context(cafile=ca_file)
            # Python 3.13 demands extensions that a self-signed certificate may lack.
            tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
            tls.set_alpn_protocols(["h2"])
            self._socket = tls.wrap_socket(self._socket, server_hostname="127.0.0.1")
        self.fileno = self._socket.fileno
        self.close = self._socket.close
        self._scheme = b"https" if ca_file else b"http"
        self._authority = b"127.0.0.1:%d" % port
        self._token = token.encode()
        self._blocks: dict[str, bytes] = {}
        self._next_stream = 1
        self._queued_bodies: list[tuple[int, bytes, int]] = []
        """Bodies blocked by flow control: (stream, unsent data, flags)."""
        self._connection_window = 65_535
        self._initial_window = 65_535
        self._stream_windows: dict[int, int] = {}
        """Remaining send window, tracked only for streams that have had to queue."""
        self._buffer = b""
        self._received_bytes = 0
        """Body bytes received since the last window update."""
        self._partial_messages: dict[int, bytearray] = {}
        self._header_blocks: list[tuple[int, bytes]] = []
        """The received header blocks, which are decoded only if a call fails."""
        self._decoder = Decoder()
        self._calls: dict[int, bool] = {}
        """In-flight calls, and whether each has received its response."""
        self.finished: list[int] = []
        """Stream IDs of finished calls. The caller clears this list."""
        self._out = [
            PREFACE,
            frame(SETTINGS, 0, 0, b"\x00\x04" + _WORD.pack((1 << 31) - 1)),
            frame(WINDOW, 0, 0, _WORD.pack(WINDOW_BYTES)),
        ]

    def call(self, path: str, message: bytes) -> int:
        """Start a unary call and return its stream ID."""
        stream = self.open(path, message, END_STREAM)
        self._calls[stream] = False
        return stream

    def flush(self) -> None:
        if self._out:
            data = b"".join(self._out)
            self._out.clear()
            self._socket.sendall(data)

    def request(self, path: str, message: Message | None = None) -> bytes:
        """Make a unary call and wait for the response."""
        call = self.call(path, b"" if message is None else message.SerializeToString())
        self.flush()
        response = b""
        while call not in self.finished:
            for stream, payload in self.messages():
                response = payload if stream == call else response
        self.finished.remove(call)
        return response

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self, path: str, message: bytes, flags: int = 0) -> int:
        """Open a stream, send its first message, and return its ID."""
        block = self._blocks.get(path)
        if block is None:
            fields = [(b":method", b"POST"), (b":scheme", self._scheme)]
            fields += [(b":path", path.encode()), (b":authority", self._authority)]
            fields += [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
            fields += [(b"token", self._token)] if self._token else []
            block = self._blocks[path] = encode_plain(fields)
        stream = self._next_stream
        self._next_stream = stream + 2
        self._out.append(frame(HEADERS, END_HEADERS, stream, block))
        self.send(stream, message, flags)
        return stream

    def send(self, stream: int, message: bytes, flags: int = 0) -> None:
        body = b"\0" + _WORD.pack(len(message)) + message
        size = len(body)
        limit = min(self._connection_window, FRAME_BYTES)
        if size <= limit and not self._queued_bodies:
            self._connection_window -= size
            self._out.append(frame(DATA, flags, stream, body))
        else:
            self._stream_windows.setdefault(stream, self._initial_window)
            self._queued_bodies.append((stream, body, flags))
            self._send_queued()

    def _send_queued(self) -> None:
        """Send as much queued data as flow control allows."""
        while self._queued_bodies:
            stream, body, flags = self._queued_bodies[0]
            window = min(self._connection_window, self._stream_windows[stream])
            size = min(len(body), FRAME_BYTES, window)
            if size <= 0:
                return
            self._connection_window -= size
            self._stream_windows[stream] -= size
            last = size == len(body)
            self._out.append(frame(DATA, flags if last else 0, stream, body[:size]))
            if last:
                del self._queued_bodies[0]
            else:
                self._queued_bodies[0] = stream, body[size:], flags

    def receive(self, bodies: dict[int, list[bytes]] | None = None) -> None:
        """Wait for data and process it, collecting bodies in ``bodies`` if given."""
        data = self._socket.recv(RECEIVE_BYTES)
        if not data:
            raise LoadError("the server closed the connection")
        if isinstance(self._socket, ssl.SSLSocket):
            # Data that TLS has already buffered would not wake up a poll.
            while count := self._socket.pending():
                data += self._socket.recv(count)
        buffer = self._buffer + data if self._buffer else data
        calls = self._calls
        offset = 0
        end = len(buffer)
        while end - offset >= 9:
            word, flags, stream = _unpack_header(buffer, offset)
            kind = word & 0xFF
            size = word >> 8
            start = offset + 9
            frame_end = offset + 9 + size
            if frame_end > end:
                break
            if kind == DATA:
                self._received_bytes += size
                if stream in calls:
                    calls[stream] = True
                if bodies is not None:
                    bodies.setdefault(stream, []).append(buffer[start:frame_end])
            elif kind == HEADERS:
                self._header_blocks.append((stream, buffer[start:frame_end]))
            else:
                self._handle_control(kind, flags, stream, buffer[start:frame_end])
            if flags & END_STREAM and kind <= HEADERS:
                if not calls.pop(stream, False):
                    self._on_failure(stream, self._error(stream))
                self.finished.append(stream)
            offset = frame_end
        self._buffer = buffer[offset:]
        if self._received_bytes >= WINDOW_BYTES // 2:
            self._out.append(frame(WINDOW, 0, 0, _WORD.pack(self._received_bytes)))
            self._received_bytes = 0
        self.flush()

    def messages(self) -> list[tuple[int, bytes]]:
        """Wait for data and return any complete messages, with their stream IDs."""
        bodies: dict[int, list[bytes]] = {}
        self.receive(bodies)
        messages = []
        for stream, pieces in bodies.items():
            data = self._partial_messages.pop(stream, bytearray())
            data += b"".join(pieces)
            offset = 0
            while len(data) - offset >= 5:
                message_end = offset + 5 + _WORD.unpack_from(data, offset + 1)[0]
                if message_end > len(data):
                    break
                messages.append((stream, bytes(data[offset + 5 : message_end])))
                offset = message_end
            if offset < len(data):
                del data[:offset]
                self._partial_messages[stream] = data
        return messages

    def _handle_control(self, kind: int, flags: int, stream: int, data: bytes) -> None:
        if kind == WINDOW:
            credit = _WORD.unpack(data)[0] & 0x7FFFFFFF
            if not stream:
                self._connection_window += credit
            elif stream in self._stream_windows:
                self._stream_windows[stream] += credit
            self._send_queued()
        elif kind == SETTINGS and not flags & ACK:
            for offset in range(0, len(data), 6):
                if data[offset : offset + 2] == b"\x00\x04":
                    window = _WORD.unpack_from(data, offset + 2)[0]
                    # This also applies to open streams (RFC 9113, 6.9.2).
                    for other in self._stream_windows:
                        self._stream_windows[other] += window - self._initial_window
                    self._initial_window = window
            self._out.append(frame(SETTINGS, ACK, 0, b""))
            self._send_queued()
        elif kind == PING and not flags & ACK:
            self._out.append(frame(PING, ACK, 0, data))
        elif kind == GOAWAY:
            raise LoadError(f"the server is shutting down: {data[8:]!r}")
        elif kind == RESET and (stream in self._calls or any(data)):
            # NO_ERROR may follow a complete response (RFC 9113, 8.1), as in grpc-go.
            code = int.from_bytes(data)
            raise LoadError(f"the server reset a stream: code {code}")

    def _on_failure(self, stream: int, reason: str) -> None:
        raise LoadError(f"a call or stream failed: {reason}")

    def _error(self, stream: int) -> str:
        """Return a call's error message. HPACK is stateful, so decode every block."""
        reason = "no reason given"
        for number, block in self._header_blocks:
            fields = dict(self._decoder.decode(block).pairs())
            if number == stream and b"grpc-message" in fields:
                reason = fields[b"grpc-message"].decode()
        self._header_blocks.clear()
        return reason
