"""Files whose content passes through a layer, and can be read at any offset.

    file ID (16) | frame | frame | ...
    frame: plain size (4) | stored size (4) | stored bytes

A frame's place is the file's random ID and the frame's plain offset. A file that lacks
whole frames at its end just looks shorter, so its content must mark its own end.
"""

from __future__ import annotations

import io
import os
from bisect import bisect_right
from functools import cached_property
from pathlib import Path
from struct import Struct
from typing import BinaryIO, cast

from revstore.errors import CorruptionError
from revstore.interfaces.layer import Layer

FRAME_BYTES = 64 << 10
_ID_BYTES = 16
_HEADER = Struct("<II")


class FrameWriter:
    """Turns the consecutive chunks of one file into the bytes to append to it."""

    def __init__(self, layer: Layer) -> None:
        self._layer = layer
        self._id = os.urandom(_ID_BYTES)
        self._offset = 0

    def encode(self, chunk: bytes) -> bytes:
        """Raises: StorageError."""
        parts = [self._id] if chunk and not self._offset else []
        for start in range(0, len(chunk), FRAME_BYTES):
            plain = bytes(chunk[start : start + FRAME_BYTES])
            stored = self._layer.encode(plain, _place(self._id, self._offset))
            parts += (_HEADER.pack(len(plain), len(stored)), stored)
            self._offset += len(plain)
        return b"".join(parts)


class FrameReader:
    """Reads an open file, which the caller closes. Raises: OSError, StorageError."""

    def __init__(self, descriptor: int, layer: Layer) -> None:
        self._descriptor = descriptor
        self._layer = layer
        self._recent = -1, b""
        """The number and the content of the frame that was read last."""

    @property
    def size_bytes(self) -> int:
        """The size of the plain content."""
        return self._index[0][-1]

    def pread(self, size: int, offset: int) -> bytes:
        """Like ``os.pread``, for the plain content."""
        offsets, _ = self._index
        end = min(offset + size, self.size_bytes)
        parts = []
        while offset < end:
            number = bisect_right(offsets, offset) - 1
            start = offsets[number]
            parts.append(self._frame(number)[offset - start : end - start])
            offset = offsets[number + 1]
        return b"".join(parts)

    @cached_property
    def _id(self) -> bytes:
        return os.pread(self._descriptor, _ID_BYTES, 0)

    @cached_property
    def _index(self) -> tuple[list[int], list[int]]:
        """The plain offset and the position in the file of each frame, and of the end."""
        offsets, positions = [0], [_ID_BYTES]
        size = os.fstat(self._descriptor).st_size
        while positions[-1] < size:
            header = os.pread(self._descriptor, _HEADER.size, positions[-1])
            plain, stored = _HEADER.unpack(header.ljust(_HEADER.size, b"\0"))
            end = positions[-1] + _HEADER.size + stored
            if not 0 < plain <= FRAME_BYTES or end > size:
                raise CorruptionError(f"the frame at offset {positions[-1]} is damaged")
            offsets.append(offsets[-1] + plain)
            positions.append(end)
        return offsets, positions

    def _frame(self, number: int) -> bytes:
        if self._recent[0] != number:
            offsets, positions = self._index
            start = positions[number] + _HEADER.size
            stored = os.pread(self._descriptor, positions[number + 1] - start, start)
            plain = self._layer.decode(stored, _place(self._id, offsets[number]))
            if len(plain) != offsets[number + 1] - offsets[number]:
                raise CorruptionError(f"the frame at offset {start} has the wrong size")
            self._recent = number, plain
        return self._recent[1]


def open_file(path: Path, layer: Layer) -> BinaryIO:
    """Open a file for reading its plain content. Raises: OSError.

    Damage is found only by reading, which then raises CorruptionError.
    """
    return cast(BinaryIO, _PlainFile(path.open("rb", buffering=0), layer))


class _PlainFile(io.RawIOBase):
    def __init__(self, file: BinaryIO, layer: Layer) -> None:
        self._file = file
        self._frames = FrameReader(file.fileno(), layer)
        self._offset = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        if self.closed:
            raise ValueError("read of a closed file")
        wanted = self._frames.size_bytes if size < 0 else size
        data = self._frames.pread(wanted, self._offset)
        self._offset += len(data)
        return data

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if whence == os.SEEK_CUR:
            offset += self._offset
        elif whence == os.SEEK_END:
            offset += self._frames.size_bytes
        self._offset = offset
        return offset

    def close(self) -> None:
        self._file.close()
        super().close()


def _place(file_id: bytes, offset: int) -> bytes:
    return b"file %b %d" % (file_id.hex().encode(), offset)
