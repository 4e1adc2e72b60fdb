"""docs/design/tcp-framing.md matches the code, byte for byte."""

from __future__ import annotations

import re
from typing import Any

from revstore.errors import EMPTY_KEY
from revstore.interfaces.peers import Lane
from revstore.proto import rpc_pb2
from revstore_net import deadlines
from revstore_net.link import HANDSHAKE_TIMEOUT_S
from revstore_tcp import limits
from revstore_tcp.framing import (
    MAGIC,
    Flag,
    FrameReader,
    RecordType,
    frame,
    parse_records,
    record,
)
from revstore_tcp.messages import (
    REPLY_OK,
    GoAway,
    Welcome,
    read_end,
    write_end,
    write_metadata,
    write_open,
    write_welcome,
)
from revstore_tcp.server import _NO_MESSAGE
from tests.support.repository import REPOSITORY
from tests.transports.tcp_support import HELLO

PAGE = (REPOSITORY / "docs/design/tcp-framing.md").read_text()


def example(name: str) -> bytes:
    """Parse the named hex dump."""
    match = re.search(rf"```hex {name}\n(.*?)```", PAGE, re.DOTALL)
    assert match is not None, name
    lines = match[1].splitlines()
    for number, line in enumerate(lines):
        assert int(line[:4], 16) == 16 * number, line
    return bytes.fromhex("".join(line[6:] for line in lines))


def test_examples_match_encoder() -> None:
    """Each hex dump is exactly what the encoder produces."""
    put = rpc_pb2.PutRequest(key=b"foo", value=b"bar").SerializeToString()
    metadata = write_metadata({"token": "t"})
    call = write_open(b"/etcdserverpb.KV/Put", metadata, 5000, put)
    welcome = write_welcome(Welcome(message_bytes_max=2 * 1024 * 1024))
    header = rpc_pb2.ResponseHeader(revision=2)
    response = rpc_pb2.PutResponse(header=header).SerializeToString()
    assert example("hello") == HELLO
    assert example("open") == frame(record(RecordType.OPEN, 1, call, Flag.BODY))
    assert example("welcome") == frame(record(RecordType.WELCOME, 0, welcome))
    assert example("end") == frame(record(RecordType.END, 1, REPLY_OK + response))
    assert example("error") == frame(record(RecordType.END, 3, write_end(EMPTY_KEY)))


def test_examples_decode() -> None:
    """The server's side of the example decodes as documented."""
    reader = FrameReader()
    bodies = reader.feed(example("welcome") + example("end") + example("error"))
    (_, end, error) = (parse_records(body)[0] for body in bodies)
    assert (end[0], end[2]) == (RecordType.END, 1)
    response = read_end(end[3])
    assert isinstance(response, bytes)
    assert rpc_pb2.PutResponse.FromString(response).header.revision == 2
    assert read_end(error[3]) == EMPTY_KEY


def test_tables_match_enums() -> None:
    """The tables list exactly the enum values in the code."""
    rows = re.findall(r"^\| (\d+) \| ([A-Z]+) \|", PAGE, re.MULTILINE)
    members: list[Any] = [*RecordType, *Flag, *GoAway, *Lane]
    assert set(rows) == {(str(member.value), member.name) for member in members}


def test_documented_limits() -> None:
    """The documented limits match the code."""
    for number, template in (
        (limits.FRAME_BODY_MAX, "body length, 1 to {}"),
        (limits.RECORD_PAYLOAD_MAX, "payload length, 0 to {}"),
        (limits.FRAME_BODY_TARGET, "until it reaches {} bytes"),
        (limits.RECORD_PAYLOAD_MAX, "A payload of more than {} bytes"),
        (limits.HEAD_BYTES_MAX, "must not exceed {} bytes"),
        (limits.STREAM_WINDOW, "starts with {} bytes of credit"),
        (limits.MESSAGE_COST, "costs its length plus {}."),
        (int(HANDSHAKE_TIMEOUT_S), "HELLO within {} seconds"),
        (limits.OUTPUT_BYTES_MAX // 1024**2, "when {} MiB of its responses"),
        (limits.PARTIAL_REQUESTS_MAX, "at most {} maximum-size requests"),
    ):
        assert template.format(number) in PAGE
    assert limits.PING_STRIKES_MAX == 2, "the page says 'the third one'"
    assert MAGIC.hex(" ") in PAGE


def test_documented_errors() -> None:
    """The transport's own error messages match the page."""
    for error in (deadlines.EXPIRED, _NO_MESSAGE):
        assert f"| {error.code} | `{error.message}` |" in PAGE
    assert f"a call {deadlines.GRACE_S:.0f} seconds after" in PAGE
