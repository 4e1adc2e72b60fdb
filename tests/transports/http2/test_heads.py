"""Request headers: validation, metadata and deadlines."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.errors import ConfigError
from revstore_http2.codes import FrameType
from revstore_http2.events import (
    Cancelled,
    HttpRequest,
    Request,
    UploadContinued,
    UploadStarted,
)
from revstore_http2.limits import Limits
from revstore_http2.metadata import (
    decode_binary,
    decode_timeout,
    encode_binary,
    encode_timeout,
    percent_decode,
    percent_encode,
)
from tests.support.http2.wire import (
    END,
    END_BOTH,
    END_HEADERS,
    UNARY,
    Pair,
    ServerWire,
    call_fields,
    data,
    message,
)


def _fields(**changes: str) -> list[Pair]:
    headers = dict(call_fields())
    for name, value in changes.items():
        key = ":" + name if name == "method" else name.replace("_", "-")
        if value:
            headers[key] = value
        else:
            del headers[key]
    return list(headers.items())


BAD_TYPE = 'invalid gRPC request content-type "{}"'
BAD_METHOD = 'Received a HEADERS frame with :method "{}" which should be POST'
BAD_TIMEOUT = "malformed grpc-timeout: '{}'"
BAD_BASE64 = "malformed binary metadata: the value of x-bin is not base64"


@pytest.mark.parametrize(
    ("name", "value", "status", "text"),
    [
        ("content_type", "text/html", 415, BAD_TYPE),
        ("content_type", "", 415, BAD_TYPE),
        ("content_type", "application/grpc-web", 415, BAD_TYPE),
        ("method", "GET", 405, BAD_METHOD),
        ("grpc_timeout", "5", 400, BAD_TIMEOUT),
        ("grpc_timeout", "x5S", 400, BAD_TIMEOUT),
        ("grpc_timeout", "123456789S", 400, BAD_TIMEOUT),
        ("x_bin", "%%%", 400, BAD_BASE64),
    ],
)
@pytest.mark.parametrize("end", [False, True])
def test_non_grpc_requests(
    wire: ServerWire, name: str, value: str, status: int, text: str, end: bool
) -> None:
    """An invalid request gets both an HTTP and a gRPC status, as in grpc-go."""
    fields = _fields(**{name: value})
    assert wire.feed(wire.head(1, fields, END_BOTH if end else END_HEADERS)) == []
    frames = wire.frames()
    assert wire.status(1, frames[:1]) == (status, 13, text.format(value))
    assert [f.kind for f in frames[1:]] == ([] if end else [FrameType.RST_STREAM])
    assert wire.connection.open_streams == 0


@pytest.mark.parametrize("end", [False, True])
def test_expired_call_is_not_started(wire: ServerWire, end: bool) -> None:
    """A zero timeout, as sent by a retry after the deadline, fails immediately."""
    head = wire.head(1, _fields(grpc_timeout="0n"), END_BOTH if end else END_HEADERS)
    assert wire.feed(head, b"" if end else data(1, message(b"x"), END)) == []
    assert wire.status(1) == (200, 4, "context deadline exceeded")
    assert wire.connection.open_streams == 0


@pytest.mark.parametrize(
    "kind", ["application/grpc", "application/grpc+proto", "application/grpc;v=1"]
)
def test_grpc_content_types(wire: ServerWire, kind: str) -> None:
    """A content-type suffix is ignored."""
    stream_id = wire.next_id()
    head = wire.head(stream_id, _fields(content_type=kind))
    wire.expect(Request, head, data(stream_id, message(b"x"), END))


def test_metadata(wire: ServerWire) -> None:
    """All metadata is delivered; the mapping has each key's first value."""
    tokens, agent = [("token", "one"), ("token", "two")], ("user-agent", "etcdctl")
    _, sent = wire.call(UNARY, b"x", *tokens, ("raw-bin", "AAEC,/w=="), agent)
    event = wire.expect(Request, sent)
    assert event.head.metadata == {"token": "one", "user-agent": "etcdctl"}
    binary = ("raw-bin", b"\0\1\2"), ("raw-bin", b"\xff")
    assert event.head.pairs == (*tokens, *binary, agent)
    assert event.head.authority == "127.0.0.1:2379"


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        (b"1H", 3600),
        (b"2M", 120),
        (b"3S", 3),
        (b"4m", 0.004),
        (b"5u", 5e-6),
        (b"6n", 6e-9),
        (b"99999999n", 0.099999999),
        (b"0S", 0),
    ],
)
def test_timeout_parsing(value: bytes, seconds: float) -> None:
    """A valid timeout has up to 8 digits and one of six units."""
    assert decode_timeout(value) == pytest.approx(seconds)


def test_malformed_timeouts() -> None:
    """A malformed timeout decodes to -1."""
    too_long = b"123456789n"
    for value in (b"", b"S", b"1", b"1s", b"-1S", b"+1S", b"1_0S", b" 1S", too_long):
        assert decode_timeout(value) == -1, value


@given(st.floats(min_value=0, max_value=1e10))
def test_timeout_round_trip(seconds: float) -> None:
    """An encoded timeout is never rounded down and is accurate to 0.01%."""
    value = encode_timeout(seconds)
    assert len(value) <= 9
    decoded = decode_timeout(value)
    assert decoded >= seconds * (1 - 1e-9)
    assert decoded <= seconds * 1.0001 + 1e-8


@pytest.mark.slow
@given(st.text())
def test_percent_encoding_round_trip(text: str) -> None:
    """Percent-encoding is reversible and produces printable ASCII."""
    encoded = percent_encode(text)
    assert all(0x20 <= byte <= 0x7E for byte in encoded)
    assert percent_decode(encoded) == text.encode("utf-8", "replace").decode()


@given(st.binary())
def test_percent_decode_never_fails(value: bytes) -> None:
    """Any byte string can be decoded as a grpc-message."""
    percent_decode(value)


@given(st.binary())
def test_binary_metadata_round_trip(value: bytes) -> None:
    """Binary metadata decodes with or without padding."""
    encoded = encode_binary(value)
    assert decode_binary(encoded) == value
    assert decode_binary(encoded + b"=" * (-len(encoded) % 4)) == value


def test_plain_http() -> None:
    """With ``plain_http``, non-gRPC requests are delivered and get HTTP responses."""
    wire = ServerWire(plain_http=True)
    stream_id = wire.next_id()
    fields = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/health"),
        (":authority", "h:1"),
        ("accept", "*/*"),
    ]
    event = wire.expect(HttpRequest, wire.head(stream_id, fields, END_BOTH))
    assert (event.method, event.path, event.body) == ("GET", "/health", b"")
    assert event.headers == {"accept": "*/*"}
    wire.connection.respond(stream_id, 200, [("Content-Type", "text/plain")], b"fine")
    head, content, trailers = wire.response(stream_id)
    assert head == [
        (":status", "200"),
        ("content-type", "text/plain"),
        ("content-length", "4"),
    ]
    assert (content, trailers) == (b"fine", [])
    assert wire.connection.open_streams == 0


def test_plain_http_with_a_body() -> None:
    """The body is delivered with the request, up to a size limit."""
    wire = ServerWire(plain_http=True, body_bytes_max=1000)
    fields = _fields(content_type="application/json")
    for size, accepted in ((1000, True), (1001, False)):
        stream_id = wire.next_id()
        wire.feed(wire.head(stream_id, fields), data(stream_id, bytes(500)))
        events = wire.feed(data(stream_id, bytes(size - 500), END))
        if accepted:
            (event,) = events
            assert isinstance(event, HttpRequest)
            assert event.body == bytes(1000)
            wire.connection.respond(stream_id, 204)
        status = dict(wire.response(stream_id)[0])[":status"]
        assert status == ("204" if accepted else "413")
        assert wire.connection.open_streams == 0


def start_upload(**limits):
    fields = _fields(content_type="application/json")
    paths = frozenset({dict(fields)[":path"]})
    wire = ServerWire(plain_http=True, upload_paths=paths, **limits)
    stream_id = wire.next_id()
    pieces = wire.head(stream_id, fields), data(stream_id, b"ab")
    return wire, wire.expect(UploadStarted, *pieces)


def test_upload_has_no_total_limit() -> None:
    """Only the bytes that the shell has not taken count."""
    wire, upload = start_upload(body_bytes_max=1000)
    stream_id = upload.stream_id
    for _ in range(1000):
        wire.expect(UploadContinued, data(stream_id, bytes(998)))
        assert wire.connection.buffered_bytes == 1000
        wire.connection.take_body(stream_id, upload.buffer, 998)
    assert wire.connection.buffered_bytes == 2
    assert wire.expect(UploadContinued, data(stream_id, b"", END)).is_complete


@pytest.mark.parametrize("is_shed", [False, True])
def test_unread_upload_is_reset(is_shed: bool) -> None:
    """Its response may have begun, so it cannot get another status."""
    wire, upload = start_upload(body_bytes_max=1000)
    wire.connection.respond(upload.stream_id, 200, body=None)
    if is_shed:
        events = wire.connection.shed_requests(0)
    else:
        events = wire.feed(data(upload.stream_id, bytes(999)))
    assert Cancelled in map(type, events)
    assert upload.stream_id in wire.resets()
    assert wire.connection.buffered_bytes == 0


@pytest.mark.parametrize(
    "change",
    [
        {"stream_window_bytes": 0},
        {"connection_window_bytes": 65_534},
        {"frame_bytes_max": 16_383},
        {"frame_bytes_max": 1 << 24},
        {"streams_max": 0},
        {"unfinished_bytes_max": 1000},
        {"stream_low_bytes": 1 << 21},
    ],
)
def test_invalid_limits(change: dict[str, int]) -> None:
    """An invalid limit raises an error that names the offending field."""
    with pytest.raises(ConfigError, match=next(iter(change))):
        Limits(**change)  # type: ignore[arg-type]  # all are numbers
