"""Opens the audit log's file or standard stream."""

from __future__ import annotations

import errno
import os
import sys
from select import PIPE_BUF

from revstore.common.log_rotation import RotatingFile, Rotation
from revstore.common.log_sink import Output, StreamOutput


def open_output(name: str, rotation: Rotation) -> Output:
    """Open "stdout", "stderr" or a path. Raises: OSError."""
    if name not in ("stdout", "stderr"):
        return RotatingFile(name, rotation)
    stream = getattr(sys, name)
    if stream is None:  # The process was started without it.
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))
    return SharedStream(stream)


class SharedStream(StreamOutput):
    """A stream that the server's log may use too, without cutting into a line."""

    def write(self, data: bytes) -> None:
        start = 0
        while start < len(data):
            # A pipe mixes longer writes with those of other threads.
            last_break = data.rfind(b"\n", start, start + PIPE_BUF)
            if last_break < 0:
                last_break = data.index(b"\n", start)
            super().write(data[start : last_break + 1])
            start = last_break + 1
