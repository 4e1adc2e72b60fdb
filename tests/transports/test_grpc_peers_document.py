"""docs/design/grpc-peers.md matches the code."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec
import pytest

from revstore.errors import Code
from revstore.interfaces.peers import QUESTION_BYTES_MAX, Lane
from revstore_grpc.lanes import limits
from revstore_grpc.lanes import wire as peer_wire
from revstore_grpc.lanes.wire import REFUSALS, Hello, write_hello

PAGE = Path(__file__).resolve().parents[2] / "docs" / "design" / "grpc-peers.md"
FRAMES = (
    peer_wire.Messages,
    peer_wire.Part,
    peer_wire.Ping,
    peer_wire.Pong,
    peer_wire.Open,
    peer_wire.Finish,
    peer_wire.Credit,
    peer_wire.Accepted,
    peer_wire.Refused,
)


def rows(columns: int) -> list[list[str]]:
    """Return the cells of every table row with this number of columns."""
    all_rows = [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in PAGE.read_text().splitlines()
        if line.startswith("|")
    ]
    return [row for row in all_rows if len(row) == columns]


def test_frames() -> None:
    """The table lists every frame's tag and fields."""
    table = {row[1]: row for row in rows(5) if row[0].isdigit()}
    assert list(table) == [frame.__name__ for frame in FRAMES]
    for frame in FRAMES:
        number, _, elements, _, _ = table[frame.__name__]
        assert int(number) == frame.__struct_config__.tag
        count = len(elements.split(","))
        assert count == len(msgspec.structs.fields(frame)), frame


def test_metadata() -> None:
    """The table lists every metadata key and lane."""
    table = {row[0].strip("`"): row[1] for row in rows(2) if row[0].startswith("`")}
    names = [name for name, _ in write_hello(Hello(1, 2, 3, Lane.LOG, 4))]
    assert list(table) == names
    assert table["revstore-protocol"] == f"`{peer_wire.PROTOCOL}`"
    for lane in Lane:
        assert f"{int(lane)} {lane.name}" in table["revstore-lane"]


def test_statuses() -> None:
    """Every documented status exists, and rejections are marked as such."""
    table = {row[0]: row[1] for row in rows(2) if row[0].isupper()}
    assert len(table) == 7
    for name, meaning in table.items():
        code = Code[name]
        assert (code in REFUSALS) == ("on_refused" in meaning), name


@pytest.mark.parametrize(
    "number",
    [
        limits.PEER_FRAME_BYTES_MAX,
        limits.PEER_PIECE_BYTES,
        limits.PEER_BATCH_BYTES_TARGET,
        limits.PEER_BATCH_MESSAGES_MAX,
        limits.PEER_CHUNK_COST_BYTES,
        limits.PEER_STREAMS_MAX,
        QUESTION_BYTES_MAX,
    ],
)
def test_numbers(number: int) -> None:
    """The documented limits match the code."""
    assert re.search(rf"\b{number}\b", PAGE.read_text()), number


@pytest.mark.parametrize(
    "path", [peer_wire.LANE_PATH, peer_wire.STREAM_PATH, peer_wire.ASK_PATH]
)
def test_paths(path: str) -> None:
    """Every RPC path is documented."""
    assert f"`{path}`" in PAGE.read_text()
