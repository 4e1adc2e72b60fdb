"""The responses of a server: headers, messages and trailers.

Invariants:

1. Fast path: ``reply`` writes the complete response to a call that arrived complete,
   from constant parts. All other responses take the slow path, which writes the same
   bytes.
2. If a response ends before the request, RST_STREAM with NO_ERROR follows, so that the
   client stops sending (RFC 9113, section 8.1).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from revstore_http2 import frames
from revstore_http2.codes import MESSAGE_PREFIX_BYTES, ErrorCode
from revstore_http2.heads import Refusal
from revstore_http2.limits import Limits
from revstore_http2.metadata import encode_pairs
from revstore_http2.responses import (
    STATUS_OK,
    ResponseBlocks,
    only_fields,
    refusal_fields,
    status_fields,
)
from revstore_http2.sender import Sender
from revstore_http2.stream import Stream
from revstore_http2.streams import Streams


class Trailers(msgspec.Struct, frozen=True):
    """The end of a call."""

    code: int
    text: str = ""
    details: bytes = b""
    fields: tuple[tuple[bytes, bytes], ...] = ()


_OK = Trailers(0)
_END_OF_BODY = object()
"""Marks the end of a non-gRPC response."""


class Answers:
    """Writes the responses to calls."""

    def __init__(self, limits: Limits, sender: Sender, streams: Streams) -> None:
        self._limits = limits
        self._sender = sender
        self._streams = streams
        self._open = streams.open
        self._blocks = ResponseBlocks()
        self.draining = False
        """True if the end of each call must be checked."""
        sender.send_end = self.send_end
        self.set_quick()

    # Called by the shell.

    def reply(self, stream_id: int, message: bytes) -> None:
        """Respond to a call with one message and status OK."""
        length = len(message)
        size = length + MESSAGE_PREFIX_BYTES
        sender, streams = self._sender, self._open
        if (
            size <= sender.quick_max
            and size <= sender.window
            and streams.get(stream_id, self) is None
        ):
            del streams[stream_id]
            sender.window -= size
            sender.sent_mark = True
            blocks = self._blocks
            sender.out += (
                blocks.pack_reply(
                    blocks.head_frame,
                    stream_id,
                    blocks.head_block,
                    size << 8,
                    0,
                    stream_id,
                    0,
                    length,
                ),
                message,
                blocks.pack_end(blocks.ok_frame, stream_id, blocks.ok_block),
            )
            return
        stream = self._streams.find(stream_id)
        if stream is None or stream.ending is not None:
            return
        if not stream.head_sent:
            self.write_head(stream, [])
        if sender.send(stream, message):
            sender.end(stream, _OK)
        else:
            self._streams.refuse_backlog(stream, self._limits)

    def send_head(
        self, stream_id: int, pairs: Iterable[tuple[str, str | bytes]] = ()
    ) -> None:
        """Send the headers with metadata before the first message.

        Without this call, ``send`` sends headers without metadata. A second call is
        ignored.

        Raises:
            UsageError: a name or a value of the metadata is invalid.
        """
        fields = encode_pairs(pairs)
        stream = self._streams.find(stream_id)
        if stream is not None and stream.ending is None and not stream.head_sent:
            self.write_head(stream, fields)

    def finish(
        self, stream_id: int, pairs: Iterable[tuple[str, str | bytes]] = ()
    ) -> None:
        """End a call with status OK after the queued messages.

        Raises:
            UsageError: a name or a value of the metadata is invalid.
        """
        ending = Trailers(0, fields=tuple(encode_pairs(pairs))) if pairs else _OK
        stream = self._streams.find(stream_id)
        if stream is not None and stream.ending is None:
            self._sender.end(stream, ending)

    def fail(
        self,
        stream_id: int,
        code: int,
        text: str,
        details: bytes = b"",
        pairs: Iterable[tuple[str, str | bytes]] = (),
    ) -> None:
        """End a call with an error after the queued messages.

        Raises:
            UsageError: a name or a value of the metadata is invalid.
        """
        fields = tuple(encode_pairs(pairs)) if pairs else ()
        stream = self._streams.find(stream_id)
        if stream is not None and stream.ending is None:
            self._sender.end(stream, Trailers(code, text, details, fields))

    def respond(
        self,
        stream_id: int,
        status: int,
        headers: Iterable[tuple[str, str]] = (),
        body: bytes | None = b"",
    ) -> None:
        """Respond to an ``HttpRequest``; content-length is added.

        Without a body, call ``send_body`` and ``end_body`` afterwards.
        """
        stream = self._streams.find(stream_id)
        if stream is None or stream.ending is not None:
            return
        fields = [(b":status", b"%d" % status)]
        for name, value in headers:
            fields.append((name.lower().encode("latin-1"), value.encode("latin-1")))
        if body is not None:
            fields.append((b"content-length", b"%d" % len(body)))
        stream.head_sent = True
        self._write_block(stream_id, self._blocks.plain(fields), end=False)
        if body is None:
            return
        if body and not self._sender.enqueue(stream, (body,), len(body)):
            self._streams.refuse_backlog(stream, self._limits)
        else:
            self._sender.end(stream, _END_OF_BODY)

    def send_body(self, stream_id: int, piece: bytes) -> int:
        """Send a part of a response body; the result is that of ``send``."""
        stream = self._streams.find(stream_id)
        if stream is None or stream.ending is not None:
            return -1
        if piece and not self._sender.enqueue(stream, (piece,), len(piece)):
            self._streams.refuse_backlog(stream, self._limits)
            return -1
        return stream.queued

    def end_body(self, stream_id: int) -> None:
        """End a response body."""
        stream = self._streams.find(stream_id)
        if stream is not None and stream.ending is None:
            self._sender.end(stream, _END_OF_BODY)

    # Helpers.

    def write_head(self, stream: Stream, fields: list[tuple[bytes, bytes]]) -> None:
        """Write the headers before the first message."""
        stream.head_sent = True
        self._write_block(stream.stream_id, self._blocks.head(fields), end=False)

    def send_end(self, stream: Stream) -> None:
        """Write the end of a response whose queue is empty."""
        ending: Any = stream.ending
        stream_id = stream.stream_id
        blocks = self._blocks
        if ending is _END_OF_BODY:
            self._sender.out.append(frames.pack_header(0, 1, stream_id))
        elif ending is _OK and stream.head_sent:
            self._write_block(stream_id, blocks.ok(), end=True)
            if not self._sender.quick_max:
                self.set_quick()
        else:
            fields = [] if stream.head_sent else only_fields(200)
            if ending.code:
                fields += status_fields(ending.code, ending.text, ending.details)
            else:
                fields.append(STATUS_OK)
            fields += ending.fields
            self._write_block(stream_id, blocks.plain(fields), end=True)
        stream.ended_here = True
        if not stream.ended_there:
            self._streams.write_reset(stream_id, ErrorCode.NO_ERROR)
        self._streams.forget(stream_id)

    def _write_block(self, stream_id: int, block: bytes, end: bool) -> None:
        self._sender.sent_mark = True
        self._sender.out.append(
            frames.header_block(stream_id, block, end, self._sender.peer_frame_max)
        )

    def set_quick(self) -> None:
        """Enable or disable the fast path."""
        self._sender.may_be_quick = self._blocks.quick and not self.draining
        self._sender.set_quick()

    def set_table_size(self, size: int) -> None:
        """Apply the client's table size for header compression."""
        self._blocks.set_table_size(size)
        self.set_quick()

    def refuse_head(self, stream_id: int, refusal: Refusal, end: bool) -> None:
        """Reject a request because of its headers."""
        self._write_block(stream_id, self._blocks.plain(refusal_fields(refusal)), True)
        if not end:
            self._streams.write_reset(stream_id, ErrorCode.NO_ERROR)
