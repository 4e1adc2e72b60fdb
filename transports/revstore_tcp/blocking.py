"""A "tcp" connection over a Unix socket, on which the calling thread itself waits."""

from __future__ import annotations

import socket
from collections import deque

from revstore.errors import ApiError, Code
from revstore.interfaces.channel import BlockingLink, NotSent
from revstore.interfaces.plugin_tools import socket_name
from revstore_net import deadlines
from revstore_net.errors import ProtocolError
from revstore_tcp.framing import (
    MAGIC,
    Assembler,
    Flag,
    FrameReader,
    Record,
    RecordType,
    frame,
    parse_records,
    record,
    split,
)
from revstore_tcp.messages import (
    GoAway,
    Hello,
    Role,
    read_end,
    read_goaway,
    write_hello,
    write_open,
)

RECEIVE_BYTES = 64 << 10
_OPEN = int(RecordType.OPEN)
_END = int(RecordType.END)
_BODY = int(Flag.BODY)
_STREAM_MAX = 0xFFFF_FFFF


class TcpBlockingLink(BlockingLink):
    """See ``BlockingLink``. It answers no pings, so the server must send none."""

    def __init__(self, path: str, timeout_s: float | None) -> None:
        """Connect, and wait for the server's welcome. Raises: NotSent."""
        self._reader = FrameReader()
        self._assembler = Assembler()
        self._records: deque[Record] = deque()
        self._stream = 0
        hello = record(RecordType.HELLO, 0, write_hello(Hello(Role.CLIENT)))
        try:
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.settimeout(timeout_s)
            with socket_name(path) as name:
                self._socket.connect(name)
            self._send(MAGIC + frame(hello))
            if self._next_record()[0] != RecordType.WELCOME:
                raise ProtocolError("the server is stopping")
        except (OSError, ProtocolError) as error:
            self.close()
            _raise_if_interrupt(error)
            raise NotSent(f"cannot connect to {path}: {error}") from None

    def unary(self, path: str, message: bytes) -> bytes:
        self._stream += 1
        if self._stream > _STREAM_MAX:
            raise NotSent("the connection has used all its stream IDs")
        payload = write_open(path.encode(), b"", 0, message)
        try:
            for part in split(_OPEN, self._stream, payload, _BODY):
                self._send(frame(part))
        except OSError as error:
            _raise_if_interrupt(error)
            # The server ignores a call whose last frame is incomplete.
            raise NotSent(f"cannot send the call: {error}") from None
        try:
            return self._receive_response()
        except (OSError, ProtocolError) as error:
            _raise_if_interrupt(error)
            if isinstance(error, TimeoutError):
                raise deadlines.PASSED.fresh() from None
            raise ApiError(Code.UNAVAILABLE, f"connection lost: {error}") from None

    def _send(self, data: bytes) -> None:
        # A program may have restored SIGPIPE's default action, which would end it.
        self._socket.sendall(data, getattr(socket, "MSG_NOSIGNAL", 0))

    def _receive_response(self) -> bytes:
        while True:
            kind, flags, stream, payload = self._next_record()
            if kind == RecordType.GOAWAY:
                code, reason = read_goaway(payload)
                if code == GoAway.DONE:
                    raise NotSent(reason)
            elif kind == _END and stream == self._stream:
                complete = self._assembler.add(kind, flags, stream, payload)
                if complete is not None:
                    break
        result = read_end(complete)
        if isinstance(result, ApiError):
            raise result
        return result

    def _next_record(self) -> Record:
        while not self._records:
            data = self._socket.recv(RECEIVE_BYTES)
            if not data:
                raise ProtocolError("the other side closed it")
            for body in self._reader.feed(data):
                self._records += parse_records(body)
        return self._records.popleft()

    def close(self) -> None:
        if hasattr(self, "_socket"):
            self._socket.close()

    __del__ = close


def _raise_if_interrupt(error: Exception) -> None:
    """Pass on what a signal handler has raised, such as a TimeoutError of its own.

    It may strike after the last byte was sent, so the call must not be repeated.
    """
    if isinstance(error, OSError) and not error.errno and error.args != ("timed out",):
        raise error
