"""docs/design/tcp-framing.md matches the code, byte for byte."""

from __future__ import annotations

import re
from enum import IntEnum
from pathlib import Path

import pytest

from revstore.errors import EMPTY_KEY
from revstore.interfaces.peers import Lane
from revstore.proto import rpc_pb2
from revstore_net import deadlines
from revstore_tcp import limits
from revstore_tcp.framing import (
    MAGIC,
    Flag,
    FrameReader,
    RecordType,
    frame,
    record,
    records_of,
)
from revstore_tcp.messages import (
    REPLY_OK,
    GoAway,
    Hello,
    Role,
    Welcome,
    read_end,
    write_end,
    write_hello,
    write_metadata,
    write_open,
    write_welcome,
)
from revstore_tcp.server import _NO_MESSAGE

PAGE = Path(__file__).resolve().parents[2] / "docs" / "design" / "tcp-framing.md"


def text() -> str:
    """Return the text of the page."""
    return PAGE.read_text()


def example(name: str) -> bytes:
    """Parse the named hex dump."""
    match = re.search(rf"```hex {name}\n(.*?)```", text(), re.DOTALL)
    assert match is not None, name
    lines = match[1].splitlines()
    for number, line in enumerate(lines):
        assert int(line[:4], 16) == 16 * number, line
    return bytes.fromhex("".join(line[6:] for line in lines))


def put_response() -> bytes:
    """A PutResponse at revision 2."""
    response = rpc_pb2.PutResponse()
    response.header.revision = 2
    return response.SerializeToString()


PUT = rpc_pb2.PutRequest(key=b"foo", value=b"bar").SerializeToString()
OPENING = write_open(b"/etcdserverpb.KV/Put", write_metadata({"token": "t"}), 5000, PUT)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (
            "hello",
            MAGIC + frame(record(RecordType.HELLO, 0, write_hello(Hello(Role.CLIENT)))),
        ),
        ("open", frame(record(RecordType.OPEN, 1, OPENING, Flag.BODY))),
        (
            "welcome",
            frame(
                record(
                    RecordType.WELCOME,
                    0,
                    write_welcome(Welcome(message_bytes_max=2 * 1024 * 1024)),
                )
            ),
        ),
        ("end", frame(record(RecordType.END, 1, REPLY_OK + put_response()))),
        ("error", frame(record(RecordType.END, 3, write_end(EMPTY_KEY)))),
    ],
)
def test_examples_match_encoder(name: str, expected: bytes) -> None:
    """Each hex dump is exactly what the encoder produces."""
    assert example(name) == expected


def test_examples_decode() -> None:
    """The server's side of the example decodes as documented."""
    reader = FrameReader()
    bodies = reader.feed(example("welcome") + example("end") + example("error"))
    (_, end, error) = (records_of(body)[0] for body in bodies)
    assert (end[0], end[2]) == (RecordType.END, 1)
    response = read_end(end[3])
    assert isinstance(response, bytes)
    assert rpc_pb2.PutResponse.FromString(response).header.revision == 2
    assert read_end(error[3]) == EMPTY_KEY


@pytest.mark.parametrize("kind", [RecordType, Flag, GoAway, Lane])
def test_tables_match_enums(kind: type[IntEnum]) -> None:
    """The tables list exactly the enum values in the code."""
    rows = re.findall(r"^\| (\d+) \| ([A-Z]+) \|", text(), re.MULTILINE)
    members = {(str(int(member)), member.name) for member in kind}
    assert members <= set(rows)
    known = {
        (str(int(member)), member.name)
        for enum in (RecordType, Flag, GoAway, Lane)
        for member in enum
    }
    assert set(rows) == known


def test_documented_limits() -> None:
    """The documented limits match the code."""
    page = text()
    for number, template in (
        (limits.FRAME_BODY_MAX, "of the body, 1 to {}"),
        (limits.RECORD_PAYLOAD_MAX, "of the payload, 0 to {}"),
        (limits.FRAME_BODY_TARGET, "closes it at {} bytes"),
        (limits.RECORD_PAYLOAD_MAX, "A payload of more than {} bytes"),
        (limits.HEAD_BYTES_MAX, "together are at most {} bytes"),
        (limits.STREAM_WINDOW, "in each direction, {} to begin with"),
        (limits.MESSAGE_COST, "costs its length and {}."),
        (int(limits.HANDSHAKE_TIMEOUT_S), "HELLO within {} seconds"),
        (limits.OUTPUT_BYTES_MAX // 1024**2, "when {} MiB of its responses"),
        (limits.PARTIAL_REQUESTS_MAX, "at most {} requests of the largest size"),
    ):
        assert template.format(number) in page
    assert limits.PING_STRIKES_MAX == 2, "the page says: at the third"
    assert MAGIC.hex(" ") in page


def test_documented_errors() -> None:
    """The transport's own error messages match the page."""
    page = text()
    for error in (deadlines.EXPIRED, _NO_MESSAGE):
        assert f"| {error.code} | `{error.message}` |" in page
    assert f"a call {deadlines.GRACE_S:.0f} seconds after" in page
