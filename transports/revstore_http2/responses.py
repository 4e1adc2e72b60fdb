"""Server responses: headers, messages and trailers.

Invariants:

1. On the fast path, ``reply_all`` builds entire unary responses from precomputed
   pieces. The slow path produces the same bytes.
2. If a response finishes before its request, RST_STREAM with NO_ERROR follows so that
   the client stops sending (RFC 9113, section 8.1).
3. ``content-type`` and ``grpc-status: 0`` are added to the client's dynamic table once,
   and take one byte each from then on. Nothing else is added, so their indexes never
   change. We do not use the table if its size is below the default.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from struct import Struct
from typing import TYPE_CHECKING

from revstore.interfaces.plugin_tools import Kernel
from revstore_http2 import frames
from revstore_http2.codes import MESSAGE_PREFIX_BYTES, ErrorCode, Flag
from revstore_http2.frames import header_block
from revstore_http2.heads import Rejection
from revstore_http2.hpack import CLEAR_TABLE, TABLE_SIZE, Fields, encode_plain
from revstore_http2.metadata import encode_binary, encode_pairs, percent_encode
from revstore_http2.sender import Sender
from revstore_http2.stream import NO_TRAILERS, Stream, Trailers
from revstore_http2.streams import Streams

if TYPE_CHECKING:
    from revstore_http2 import unary_kernel


UNARY: Kernel[unary_kernel.Code] = Kernel("revstore_http2", "unary")

STATUS_CHARS_MAX = 2048
"""Status messages are truncated, because some clients accept only 8 KB of trailers."""
COPIED_BYTES_MAX = 128 * 1024
"""A larger response skips the kernel, which would copy it."""

_HTTP_ERROR_MIN = 400

CONTENT_TYPE = (b"content-type", b"application/grpc")
_HEAD = ((b":status", b"200"), CONTENT_TYPE)
_OK = ((b"grpc-status", b"0"),)

# HPACK: 0x88 is ":status: 200", 0x40 inserts a field, and 0xBE is the newest entry.
_HEAD_BLOCKS = (
    b"\x88\x40\x0ccontent-type\x10application/grpc",
    b"\x88\xbe",
    b"\x88\xbf",
)
"""``_HEAD`` encoded for a dynamic table with zero, one or two entries."""
_INSERT_OK = b"\x40\x0bgrpc-status\x010"

Metadata = Iterable[tuple[str, str | bytes]]


class Responder:
    """Writes responses. Methods raise ``UsageError`` if given invalid metadata."""

    def __init__(self, sender: Sender, streams: Streams) -> None:
        self._sender = sender
        self._streams = streams
        self._open = streams.open
        self.draining = False
        """Disables the fast path, which would not notice the last call finishing."""
        self._table_entries: int | None = 0
        """The number of entries in the client's table, or None if it is unused."""
        self._size_update = b""
        """A table size update to prepend to the next block."""
        sender.send_end = self._send_end
        self._precompute(_HEAD_BLOCKS[2], b"\xbe")

    def reply(self, stream_id: int, message: bytes) -> None:
        """Respond to a call with one message and status OK."""
        self.reply_all((stream_id,), (message,))

    def reply_all(self, stream_ids: Sequence[int], messages: Sequence[bytes]) -> None:
        """Like ``reply``, for several calls.

        Kernel: ``unary_kernel.write_replies`` (tests/system/kernels/compare_unary.py).
        """
        sender = self._sender
        streams = self._open
        is_large = len(messages) == 1 and len(messages[0]) > COPIED_BYTES_MAX
        if UNARY.code is not None and not is_large:
            sent = UNARY.code.write_replies(
                self._streams, stream_ids, messages, self.head_block, self._ok_block
            )
            if sent == len(messages):
                return
            stream_ids = stream_ids[sent:]
            messages = messages[sent:]
        for stream_id, message in zip(stream_ids, messages, strict=True):
            length = len(message)
            size = length + MESSAGE_PREFIX_BYTES
            if (
                size > sender.fast_bytes_max
                or size > sender.window
                # Only None marks an open call without a ``Stream``.
                or streams.get(stream_id, self) is not None
            ):
                self._reply_on_stream(stream_id, message)
                continue
            del streams[stream_id]
            self._streams.credits.pop(stream_id, None)
            sender.window -= size
            sender.sent_since_ping = True
            before_message = self._pack_reply(
                self._head_frame,
                stream_id,
                self.head_block,
                size << 8,  # The frame's length, then its type: DATA is 0.
                0,  # No flags.
                stream_id,
                0,  # Not compressed.
                length,
            )
            trailers = self._pack_end(self._ok_frame, stream_id, self._ok_block)
            sender.out += (before_message, message, trailers)

    def _reply_on_stream(self, stream_id: int, message: bytes) -> None:
        stream = self._streams.find(stream_id)
        if stream is None or stream.trailers is not None:
            return
        if not stream.head_sent:
            self.write_head(stream)
        if self._sender.send(stream, message):
            self._sender.end(stream, _OK)
        else:
            self._streams.abort(stream)

    def send_head(self, stream_id: int, pairs: Metadata = ()) -> None:
        """Send initial metadata, unless the headers have already been sent."""
        fields = encode_pairs(pairs)
        if (stream := self._unfinished_stream(stream_id)) and not stream.head_sent:
            self.write_head(stream, fields)

    def finish(self, stream_id: int, pairs: Metadata = ()) -> None:
        """Finish a call with status OK, after any queued messages.

        Kernel: ``unary_kernel.write_end`` (tests/system/kernels/compare_unary.py).
        """
        trailers = (*_OK, *encode_pairs(pairs)) if pairs else _OK
        # Many clients reset a stream right after they half-close it.
        if stream_id not in self._open:
            return
        if UNARY.code is not None and not pairs:
            reason = UNARY.code.write_end(self._streams, stream_id, self._ok_block)
            if reason is None:
                return
        self._end(stream_id, trailers)

    def fail(
        self,
        stream_id: int,
        code: int,
        message: str,
        details: bytes = b"",
        pairs: Metadata = (),
    ) -> None:
        """Finish a call with an error, after any queued messages."""
        self._end(stream_id, _status(code, message, details) + encode_pairs(pairs))
        self._drop_if_piling_up(stream_id)

    def respond(
        self,
        stream_id: int,
        status: int,
        headers: Iterable[tuple[str, str]] = (),
        body: bytes | None = b"",
    ) -> None:
        """Respond to an ``HttpRequest``.

        To stream the body, pass None and then call ``send_body`` and ``end_body``.
        """
        if not (stream := self._unfinished_stream(stream_id)):
            return
        fields = [(b":status", b"%d" % status)]
        for name, value in headers:
            fields.append((name.lower().encode("latin-1"), value.encode("latin-1")))
        if body is not None:
            fields.append((b"content-length", b"%d" % len(body)))
        stream.head_sent = True
        self._write_block(stream_id, encode_plain(fields), end=False)
        if body is not None:
            self.send_body(stream_id, body)
            self._end(stream_id, NO_TRAILERS)
            if status >= _HTTP_ERROR_MIN:
                self._drop_if_piling_up(stream_id)

    def send_body(self, stream_id: int, chunk: bytes) -> int:
        """Send part of a response body. Returns the same values as ``send``."""
        if not (stream := self._unfinished_stream(stream_id)):
            return -1
        if chunk and not self._sender.enqueue(stream, (chunk,), len(chunk)):
            self._streams.abort(stream)
            return -1
        return stream.queued

    def end_body(self, stream_id: int) -> None:
        self._end(stream_id, NO_TRAILERS)
        self._drop_if_piling_up(stream_id)

    def reject(self, stream_id: int, rejection: Rejection, end: bool) -> None:
        """Respond to a request without opening a stream."""
        fields = [(b":status", b"%d" % rejection.http_status), CONTENT_TYPE]
        fields += *_status(rejection.code, rejection.message), *rejection.fields
        self._write_block(stream_id, encode_plain(fields), end=True)
        if not end:
            self._streams.write_reset(stream_id, ErrorCode.NO_ERROR)

    def write_head(self, stream: Stream, fields: Fields | None = None) -> None:
        stream.head_sent = True
        block = self.head_block
        if self._table_entries is not None:
            block = _HEAD_BLOCKS[self._table_entries]
            self._table_entries = self._table_entries or 1
        if fields:
            block += encode_plain(fields)
        self._write_block(stream.stream_id, block, end=False)

    def set_table_size(self, size: int) -> None:
        """Apply the client's SETTINGS_HEADER_TABLE_SIZE."""
        if size < TABLE_SIZE and self._table_entries is not None:
            self._table_entries = None
            self._size_update = CLEAR_TABLE
            self._precompute(encode_plain(_HEAD), encode_plain(_OK))

    def update_fast_path(self) -> None:
        table_ready = self._table_entries in (2, None) and not self._size_update
        self._sender.fast_path_allowed = table_ready and not self.draining
        self._sender.update_fast_path()

    def _precompute(self, head_block: bytes, ok_block: bytes) -> None:
        self.head_block = head_block
        self._head_frame = len(head_block).to_bytes(3, "big") + b"\x01\x04"
        self._ok_block = ok_block
        self._ok_frame = len(ok_block).to_bytes(3, "big") + b"\x01\x05"
        # A HEADERS frame, then a DATA frame header and the message prefix.
        self._pack_reply = Struct(f">5sI{len(head_block)}sIBIBI").pack
        self._pack_end = Struct(f">5sI{len(ok_block)}s").pack
        self.update_fast_path()

    def _unfinished_stream(self, stream_id: int) -> Stream | None:
        stream = self._streams.find(stream_id)
        return stream if stream is not None and stream.trailers is None else None

    def _end(self, stream_id: int, trailers: Trailers) -> None:
        if stream := self._unfinished_stream(stream_id):
            self._sender.end(stream, trailers)

    def _drop_if_piling_up(self, stream_id: int) -> None:
        """Free a stream that has been ended, although its client gives no credit.

        Otherwise a service could not get rid of a flood of streams by ending them.
        """
        blocked = self._sender.finishing
        if len(blocked) > self._sender.limits.blocked_ends_max and stream_id in blocked:
            # After this code, as after UNAVAILABLE, etcd's clients resume their watches.
            self._streams.write_reset(stream_id, ErrorCode.INTERNAL_ERROR)
            self._streams.remove(stream_id)

    def _send_end(self, stream: Stream) -> None:
        stream_id = stream.stream_id
        trailers = stream.trailers
        if not trailers:
            self._sender.out.append(frames.pack_header(0, Flag.END_STREAM, stream_id))
        elif trailers is _OK and stream.head_sent and self._table_entries != 0:
            block = self._ok_block
            if self._table_entries == 1:
                block = _INSERT_OK
                self._table_entries = 2
            self._write_block(stream_id, block, end=True)
            if not self._sender.fast_bytes_max:
                self.update_fast_path()
        else:
            head = () if stream.head_sent else _HEAD
            self._write_block(stream_id, encode_plain((*head, *trailers)), end=True)
        if not stream.remote_closed:
            self._streams.write_reset(stream_id, ErrorCode.NO_ERROR)
        self._streams.remove(stream_id)

    def _write_block(self, stream_id: int, block: bytes, end: bool) -> None:
        if self._size_update:
            block = self._size_update + block
            self._size_update = b""
        sender = self._sender
        sender.sent_since_ping = True
        sender.out.append(header_block(stream_id, block, end, sender.peer_frame_max))


def _status(code: int, message: str, details: bytes = b"") -> Fields:
    fields = [(b"grpc-status", b"%d" % code)]
    if code and message:
        fields.append((b"grpc-message", percent_encode(message[:STATUS_CHARS_MAX])))
    if code and details:
        fields.append((b"grpc-status-details-bin", encode_binary(details)))
    return fields
