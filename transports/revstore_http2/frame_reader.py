"""Reassembles frames that arrive in pieces."""

from __future__ import annotations

from revstore_http2.codes import FRAME_HEADER_BYTES, ErrorCode
from revstore_http2.faults import ConnectionFault


class FrameReader:
    """The pieces of an incomplete frame."""

    __slots__ = ("_needed", "_size", "begun", "pieces", "since")

    def __init__(self) -> None:
        self.begun = False
        """True after the first SETTINGS; lengths are not checked before."""
        self.pieces: list[bytes] = []
        self.since: float | None = None
        """Time at which the incomplete frame began."""
        self._size = 0
        self._needed = 0
        """Number of bytes that must have arrived before the input is parsed again."""

    def join(self, data: bytes) -> bytes | None:
        """Return the kept bytes plus ``data``; None while no frame can be complete."""
        pieces = self.pieces
        if not pieces:
            return data
        pieces.append(data)
        self._size += len(data)
        if self._size < self._needed:
            return None
        data = b"".join(pieces)
        pieces.clear()
        return data

    def keep(self, data: bytes, position: int, now: float) -> None:
        """Keep the input after ``position``."""
        left = len(data) - position
        if not left:
            self.since = None
            return
        if position or self.since is None:
            self.since = now
        rest = data[position:] if position else data
        self.pieces.append(rest)
        self._size = left
        self._needed = 0
        if self.begun:
            self._needed = FRAME_HEADER_BYTES
            if left >= FRAME_HEADER_BYTES:
                self._needed += int.from_bytes(rest[:3], "big")


def check_length(length: int, length_max: int) -> None:
    """Check the length of a frame.

    Raises:
        ConnectionFault: it exceeds the maximum in our settings.
    """
    if length > length_max:
        raise ConnectionFault(
            ErrorCode.FRAME_SIZE_ERROR,
            f"a frame of {length} bytes; at most {length_max} allowed (4.2)",
        )
