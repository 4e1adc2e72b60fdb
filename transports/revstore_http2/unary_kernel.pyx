"""Reads and writes the frames of routine calls, a run at a time.

Each function stops at the first frame or response that is not routine, and leaves it to
``server`` or ``responses``.
"""

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from revstore.common.spans cimport (
    Span, Writer, big_endian, blank, byte_at, bytes_of, equals, finish, is_missing,
    missing, put_big_endian, put_byte, put_span, rest, span_of, take,
)

from revstore_http2.events import Cancelled, HalfClosed, MessageReceived, Request
from revstore_http2.hpack_kernel import read_block
from revstore_http2.metadata import _UNITS, TIMEOUT_DIGITS_MAX

cdef enum:  # A frame's header (RFC 9113, section 4.1).
    LENGTH_BYTES = 3
    KIND_AT = 3
    FLAGS_AT = 4
    STREAM_ID_AT = 5
    STREAM_ID_BYTES = 4
    FRAME_HEADER_BYTES = 9

cdef enum:
    ERROR_CODE_BYTES = 4
    REPLY_FRAMES = 3  # Headers, message and trailers.

cdef enum:  # As in ``codes``.
    MESSAGE_PREFIX_BYTES = 5
    DATA = 0
    HEADERS = 1
    RST_STREAM = 3
    WINDOW_UPDATE = 8
    END_STREAM = 1
    END_HEADERS = 4
    STREAM_ID_MAX = 0x7FFFFFFF

cdef struct Frame:
    uint8_t kind, flags
    uint32_t stream_id
    Span payload


def read_calls(connection, bytes data, size_t position):
    """Handle the frames from ``position`` on; return where the first other is.

    Python: ``server.ServerConnection._read_frames``.
    """
    cdef Calls calls = Calls(connection)
    try:
        return len(data) - calls.read(rest(span_of(data), position))
    finally:
        if calls.opened:
            connection._last_stream = calls.last_stream
            connection._opened += calls.opened
        if calls.received:
            connection._receiver.received += calls.received


@cython.final
@cython.internal
cdef class Calls:
    """A run of frames. A method that returns False has changed nothing."""

    cdef object connection, limits
    cdef dict streams, waiting
    cdef list pending
    cdef size_t message_max, received, opened
    cdef Py_ssize_t streams_max
    cdef uint32_t last_stream
    cdef Span block  # The last header block.
    cdef tuple call  # Its head and timeout, or None if it changed the dynamic table.

    def __cinit__(self, connection):
        self.connection = connection
        self.limits = connection.limits
        self.streams = connection._streams.open
        self.waiting = connection._awaiting_body
        self.pending = connection.pending
        self.last_stream = connection._last_stream
        self.message_max = self.limits.message_bytes_max
        self.streams_max = min(connection._streams_max, STREAM_ID_MAX)

    cdef Py_ssize_t read(self, Span unread) except -1:
        """Return the number of bytes that remain."""
        cdef size_t frame_max = self.limits.frame_bytes_max
        cdef Span after = unread
        cdef Frame frame
        while take_frame(&after, frame_max, &frame):
            if (
                frame.kind == DATA
                and not frame.flags
                and frame.stream_id in self.waiting
            ):
                body = join_data(
                    &after, frame_max, self.limits.stream_window_bytes // 2, frame
                )
                frame.flags = END_STREAM
                frame.payload = span_of(body)
            if frame.kind == DATA and self.on_data(frame):
                self.received += frame.payload.size
            elif frame.kind == HEADERS and self.on_headers(frame):
                self.opened += 1
            elif frame.kind == WINDOW_UPDATE and frame.stream_id in self.waiting:
                increment = bytes_of(frame.payload)
                if not self.connection._keep_credit(frame.stream_id, increment):
                    break
            elif frame.kind != RST_STREAM or not self.on_reset(frame):
                break
            unread = after
        return unread.size

    cdef bint on_headers(self, Frame frame) except -1:
        """Python: ``server.ServerConnection._read_call_head``."""
        if frame.flags != END_HEADERS:
            return False
        if len(self.streams) + len(self.waiting) >= self.streams_max:
            return False
        # A client's stream IDs are odd, and ascend (section 5.1.1).
        if frame.stream_id <= self.last_stream or not frame.stream_id & 1:
            return False
        cdef tuple call = self.call
        if call is None or not equals(self.block, frame.payload):
            if (call := self.decode(frame.payload)) is None:
                return False
        if call[0].fast:
            self.waiting[frame.stream_id] = call
        else:
            self.connection._start(frame.stream_id, call[0], call[1])
        self.last_stream = frame.stream_id
        return True

    cdef tuple decode(self, Span payload):
        """Return a call's head and timeout, or None if the server would reject it.

        Python: ``hpack.Decoder.decode``.
        """
        decoder = self.connection._blocks.decoder
        data = bytes_of(payload)
        block = None
        cached = decoder._dynamic_blocks.get(data) or decoder._static_blocks.get(data)
        if cached:
            headers, raw_timeout = cached
        else:
            block = read_block(decoder, data)
            if type(block) is str:
                return None
            headers = block.headers
            raw_timeout = block.timeout
        parsed = headers.memo or self.connection._parse_head(headers)
        timeout = None if raw_timeout is None else seconds(span_of(raw_timeout))
        if parsed.head is None or timeout == 0:
            return None
        call = parsed, timeout
        # Once the table has changed, the same bytes may mean other headers.
        self.call = None if block is not None and block.accept() else call
        self.block = payload
        return call

    cdef bint on_data(self, Frame frame) except -1:
        """Python: ``server.ServerConnection._read_call_body``."""
        cdef Span message = whole_message(frame.payload)
        cdef bint is_whole = (
            not is_missing(message) and message.size <= self.message_max
        )
        cdef object stream_id = frame.stream_id
        cdef tuple call = self.waiting.get(stream_id)
        if call is None:
            return self.on_stream_data(frame, message if is_whole else missing())
        parsed, timeout = call
        length = parsed.content_length
        if frame.flags != END_STREAM or not is_whole:
            return False
        if length is not None and length != frame.payload.size:
            return False
        self.pending.append(Request(stream_id, parsed.head, timeout, bytes_of(message)))
        del self.waiting[stream_id]
        self.streams[stream_id] = None  # Open, but without a ``Stream``.
        return True

    cdef bint on_stream_data(self, Frame frame, Span message) except -1:
        """Handle one whole message that needs no flow control, or a stream's end.

        Python: ``connection.Connection._on_data``.
        """
        stream = self.streams.get(frame.stream_id)
        if stream is None or not stream.active:
            return False
        if stream.remote_closed or stream.on_hold:
            return False
        if stream.body or stream.content_remaining is not None:
            return False
        if frame.flags == END_STREAM and not frame.payload.size:
            stream.remote_closed = True
            self.pending.append(HalfClosed(stream.stream_id))
            return True
        cdef long long credit = stream.credit
        cdef long long window = self.limits.stream_window_bytes
        credit -= frame.payload.size
        # At half of the window, the client is due a WINDOW_UPDATE.
        if frame.flags or is_missing(message) or credit <= window // 2:
            return False
        self.pending.append(MessageReceived(stream.stream_id, bytes_of(message)))
        stream.credit = credit
        return True

    cdef bint on_reset(self, Frame frame) except -1:
        """Close an answered stream that holds nothing, as clients do after a renewal.

        Python: ``connection.Connection._on_rst_stream``.
        """
        cdef object stream_id = frame.stream_id
        if frame.payload.size != ERROR_CODE_BYTES or stream_id in self.waiting:
            return False
        if stream_id not in self.streams:
            # The reset has crossed our trailers, unless the stream was never opened.
            if frame.stream_id > self.last_stream or not frame.stream_id & 1:
                return False
            self.count_reset()
            return True
        stream = self.streams[stream_id]
        # Closing the last stream ends a drain, which only Python does.
        if stream is None or self.connection._responder.draining:
            return False
        if not stream.head_sent or not stream.active or not holds_nothing(stream):
            return False
        self.count_reset()
        code = big_endian(frame.payload, 0, ERROR_CODE_BYTES)
        self.pending.append(Cancelled(stream_id, code, "stream reset by client"))
        del self.streams[stream_id]
        stream.active = False
        stream.local_closed = True
        return True

    cdef int count_reset(self) except -1:
        cdef Py_ssize_t closed = self.connection._opened
        closed += self.opened - len(self.streams) - len(self.waiting)
        # If this fails the connection, it does so at the same point as Python.
        self.connection._rates.count_reset(closed, is_unanswered=False)
        return 0


def write_messages(sender, stream, messages, bytes head):
    """Send messages in one frame, after any due headers; return None if sent.

    Python: ``connection.Connection.send``, ``connection.Connection.send_all``.
    """
    if stream is None or stream.trailers is not None:
        return "unusual"
    # These messages must not overtake queued ones.
    if sender.queued_bytes or sender.paused:
        return "flow_control"
    cdef Py_ssize_t size = 0
    for message in messages:
        if type(message) is not bytes:
            return "unusual"
        size += MESSAGE_PREFIX_BYTES + len(<bytes>message)
    cdef Py_ssize_t window = sender.window
    cdef Py_ssize_t budget = sender.budget
    cdef Py_ssize_t credit = stream.send_window
    cdef size_t head_bytes = 0 if stream.head_sent else FRAME_HEADER_BYTES + len(head)
    # ``head`` is valid only while the fast path is available.
    cdef Py_ssize_t size_max = (
        sender.fast_bytes_max if head_bytes else sender.peer_frame_max
    )
    if not 0 < size <= min(window, budget, credit, size_max):
        return "flow_control"
    if size >= sender.limits.stream_high_bytes:
        return "flow_control"
    cdef uint32_t stream_id = stream.stream_id
    cdef Writer writer
    cdef bytes frames = blank(head_bytes + FRAME_HEADER_BYTES + size, &writer)
    if head_bytes:
        put_frame_header(&writer, len(head), HEADERS, END_HEADERS, stream_id)
        put_span(&writer, span_of(head))
    put_frame_header(&writer, size, DATA, 0, stream_id)
    for message in messages:
        put_message(&writer, span_of(message))
    finish(&writer)
    sender.out.append(frames)
    sender.window = window - size
    sender.budget = budget - size
    sender.sent_since_ping = True
    stream.send_window = credit - size
    stream.head_sent = True
    return None


def write_end(table, stream_id, bytes trailers):
    """Close an answered stream that its client has half-closed; return None if done.

    Python: ``responses.Responder.finish``.
    """
    sender = table.sender
    cdef dict streams = table.open
    stream = streams.get(stream_id)
    # A pending event may be for this stream.
    if stream is None or stream.trailers is not None or table.events:
        return "unusual"
    if not stream.head_sent or not stream.remote_closed or stream.exempt_bytes:
        return "unusual"
    # ``trailers`` is valid only while the fast path is available.
    if not sender.fast_bytes_max or stream.ready or not holds_nothing(stream):
        return "flow_control"
    cdef Writer writer
    cdef bytes frame = blank(FRAME_HEADER_BYTES + len(trailers), &writer)
    put_trailers(&writer, span_of(trailers), stream_id)
    finish(&writer)
    sender.out.append(frame)
    sender.sent_since_ping = True
    del streams[stream_id]
    stream.active = False
    stream.local_closed = True
    return None


def write_replies(table, stream_ids, messages, bytes head, bytes trailers):
    """Send the first responses that need no ``Stream``; return their number.

    Python: ``responses.Responder.reply_all``.
    """
    sender = table.sender
    cdef dict streams = table.open
    cdef dict credits = table.credits
    cdef Py_ssize_t window = sender.window
    cdef Py_ssize_t size_max = sender.fast_bytes_max
    cdef Py_ssize_t total = 0
    cdef Py_ssize_t size
    cdef list replies = []
    cdef Writer writer
    cdef uint32_t number
    if len(stream_ids) != len(messages):
        return 0
    for index in range(len(messages)):
        stream_id = stream_ids[index]
        message = messages[index]
        # Only None marks an open call without a ``Stream``; any other default will do.
        if type(message) is not bytes or streams.get(stream_id, streams) is not None:
            break
        size = len(<bytes>message) + MESSAGE_PREFIX_BYTES
        if size > size_max or total + size > window:
            break
        total += size
        del streams[stream_id]
        credits.pop(stream_id, None)
        replies.append((stream_id, message))
    if not replies:
        return 0
    size = REPLY_FRAMES * FRAME_HEADER_BYTES + len(head) + len(trailers)
    cdef bytes frames = blank(total + len(replies) * size, &writer)
    cdef bytes body
    for number, body in replies:
        put_frame_header(&writer, len(head), HEADERS, END_HEADERS, number)
        put_span(&writer, span_of(head))
        put_frame_header(&writer, MESSAGE_PREFIX_BYTES + len(body), DATA, 0, number)
        put_message(&writer, span_of(body))
        put_trailers(&writer, span_of(trailers), number)
    finish(&writer)
    sender.window = window - total
    sender.sent_since_ping = True
    sender.out.append(frames)
    return len(replies)


cdef bint holds_nothing(stream) except -1:
    """Return True if closing a stream frees no data and no credit."""
    return not (
        stream.queued or stream.reserved or stream.wanted or stream.buffered_bytes
    )


cdef bint take_frame(Span* data, size_t frame_max, Frame* frame) noexcept:
    """Return False unless ``data`` begins with a whole frame of a legal size."""
    cdef Span header
    if not take(data, FRAME_HEADER_BYTES, &header):
        return False
    frame.kind = byte_at(header, KIND_AT)
    frame.flags = byte_at(header, FLAGS_AT)
    frame.stream_id = big_endian(header, STREAM_ID_AT, STREAM_ID_BYTES) & STREAM_ID_MAX
    cdef size_t size = big_endian(header, 0, LENGTH_BYTES)
    return take(data, size, &frame.payload) and size <= frame_max


cdef bytes join_data(Span* data, size_t frame_max, size_t bytes_max, Frame frame):
    """Join a DATA frame with the next ones, if they end its stream; else return None.

    Below ``bytes_max``, a stream needs no more credit.
    """
    cdef uint32_t stream_id = frame.stream_id
    cdef size_t size = 0
    cdef list pieces = []
    while frame.kind == DATA and frame.stream_id == stream_id:
        if frame.flags > END_STREAM:  # Padded, or an unknown flag.
            break
        size += frame.payload.size
        if size >= bytes_max or not (frame.payload.size or frame.flags):
            break
        pieces.append(bytes_of(frame.payload))
        if frame.flags:
            return b"".join(pieces)
        if not take_frame(data, frame_max, &frame):
            break
    return None


cdef Span whole_message(Span payload) noexcept:
    """Return the payload's message, if it has exactly one, uncompressed."""
    cdef Span message = rest(payload, MESSAGE_PREFIX_BYTES)
    # A set compression flag makes this number too large.
    cdef uint64_t size = big_endian(payload, 0, MESSAGE_PREFIX_BYTES)
    return message if size == message.size else missing()


cdef double seconds(Span timeout) except -1:
    """Return 0 if it is malformed.

    Python: ``metadata.decode_timeout``.
    """
    cdef size_t number = 0
    cdef size_t digits = timeout.size - 1
    cdef size_t at
    cdef uint8_t digit
    if timeout.size < 2 or digits > TIMEOUT_DIGITS_MAX:
        return 0
    for at in range(digits):
        digit = byte_at(timeout, at) - ord("0")
        if digit > 9:
            return 0
        number = 10 * number + digit
    return number * <double>_UNITS.get(bytes_of(rest(timeout, digits)), 0.0)


cdef void put_message(Writer* writer, Span message) noexcept:
    put_big_endian(writer, message.size, MESSAGE_PREFIX_BYTES)
    put_span(writer, message)


cdef void put_trailers(Writer* writer, Span block, uint32_t stream_id) noexcept:
    put_frame_header(writer, block.size, HEADERS, END_HEADERS | END_STREAM, stream_id)
    put_span(writer, block)


cdef void put_frame_header(
    Writer* writer, size_t size, uint8_t kind, uint8_t flags, uint32_t stream_id
) noexcept:
    put_big_endian(writer, size, LENGTH_BYTES)
    put_byte(writer, kind)
    put_byte(writer, flags)
    put_big_endian(writer, stream_id, STREAM_ID_BYTES)
