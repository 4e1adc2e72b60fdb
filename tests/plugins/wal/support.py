"""Helpers for opening and filling small logs."""

from __future__ import annotations

from pathlib import Path

from revstore.types import Entry
from revstore_member.state.apply.entries import encode_metadata
from revstore_wal.files import Files
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions

DIRECTORY = Path("/wal")
FIRST_SEGMENT = DIRECTORY / "0000000000000000-0000000000000000.wal"
SMALL = SegmentOptions(segment_bytes=4096, tail_bytes_max=1000, sample_bytes=500)


def open_wal(
    files: Files, options: SegmentOptions = SMALL, threaded: bool = False
) -> SegmentWal:
    metadata = encode_metadata(0x9ABFE0585B9E963B, 0xDD9DD5FF7843A180)
    return SegmentWal(DIRECTORY, metadata, threaded, options, files)


def make_entries(first: int, count: int, size: int = 100) -> list[Entry]:
    return [Entry(1, index, b"x" * size) for index in range(first, first + count)]


def segment_paths(files: Files) -> list[Path]:
    return sorted(DIRECTORY / n for n in files.listdir(DIRECTORY) if n.endswith(".wal"))


def flip(content: bytes, offset: int, mask: int) -> bytes:
    return content[:offset] + bytes([content[offset] ^ mask]) + content[offset + 1 :]
