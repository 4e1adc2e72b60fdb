"""Frames that a child process sends to its parent over a pipe.

Frames are length-prefixed. A frame truncated by a kill is ignored.
"""

from __future__ import annotations

import os
import struct
import threading
from collections.abc import Iterator
from typing import Any

import msgspec

from tests.system.crash.model import Summary

_LENGTH = struct.Struct("<I")


class Begin(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request is about to be made."""

    writer: int
    number: int
    tag: int
    payload: bytes


class Done(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request was acknowledged; ``revision`` is 0 if the response has none."""

    writer: int
    number: int
    revision: int


class WatchEvent(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A watcher received an event."""

    revision: int
    key: bytes
    deleted: bool


class Opened(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """The store's state right after opening."""

    summary: Summary
    events: list[WatchEvent]
    """Events after ``Plan.known``."""
    pairs: dict[bytes, bytes]
    """The key-value pairs for ``check_sums``."""
    calls: int
    """Number of function calls made by open()."""


class Closed(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """The store was closed cleanly."""


class Failed(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """The child hit an unexpected error."""

    text: str


Frame = Begin | Done | WatchEvent | Opened | Closed | Failed

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Frame).decode


class FrameWriter:
    """A thread-safe frame writer."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._lock = threading.Lock()

    def send(self, frame: Any) -> None:
        """Write one complete frame."""
        data = _encode(frame)
        data = _LENGTH.pack(len(data)) + data
        with self._lock:
            while data:
                data = data[os.write(self._descriptor, data) :]


def split_frames(data: bytes) -> Iterator[Frame]:
    """Yield the complete frames in ``data``."""
    position = 0
    while position + 4 <= len(data):
        (size,) = _LENGTH.unpack_from(data, position)
        position += 4
        if position + size > len(data):
            return
        yield _decode(data[position : position + size])
        position += size
