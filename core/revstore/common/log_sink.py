"""Writes log lines on a separate thread, so that a stuck output blocks nothing else.

Invariants:

1. While the output keeps up, the caller waits for its line, so that a crash loses none.
   The wait ends after ``WRITE_WAIT_S``, and is skipped until the output is fast again.
2. At most ``QUEUE_BYTES_MAX`` are queued. Further lines are dropped and counted, and so
   are lines that fail to be written. A warning reports them once the output works.
3. Closing waits for at most ``CLOSE_WAIT_S``.
"""

from __future__ import annotations

import logging
import os
import select
import threading
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import Protocol, TextIO

QUEUE_BYTES_MAX = 4 * 1024 * 1024
WRITE_WAIT_S = 0.02
SLOW_WRITE_S = 0.005
CLOSE_WAIT_S = 1.0


class Output(Protocol):
    """A destination for log lines. Only the writer thread uses it."""

    def write(self, data: bytes) -> None:
        """Write everything. Raises: OSError, ValueError."""

    def close(self) -> None:
        """Release the destination."""


class StreamOutput:
    """Standard output or standard error."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, data: bytes) -> None:
        try:
            descriptor = self._stream.fileno()
        except (OSError, AttributeError):
            if self._stream is not None:
                self._stream.write(data.decode())
        else:
            # Bypass the stream: Python aborts at exit if a thread holds its lock.
            _write_all(descriptor, data)

    def close(self) -> None:
        """Leave the stream open."""


class FileOutput:
    """A file that only grows; ``log_rotation`` has one that is rotated."""

    def __init__(self, path: str, mode: int = 0o666) -> None:
        """Open the file for appending, or create it with ``mode``. Raises: OSError."""
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, mode)

    def write(self, data: bytes) -> None:
        _write_all(self._descriptor, data)

    def status(self) -> os.stat_result:
        return os.fstat(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class LogSink(logging.Handler):
    """Formats records on the caller's thread and queues them for one output."""

    def __init__(self, output: Output) -> None:
        super().__init__()
        self.dropped = 0
        """Lines lost since the start."""
        self._reported = 0
        self._output = output
        self._lines: deque[bytes] = deque()
        """The line that is being written, followed by the waiting lines."""
        self._queued_bytes = 0
        self._is_slow = False
        self._is_closing = False
        # One lock only: a finalizer can log on any thread, including the writer.
        self._changed = threading.Condition(self.lock)
        threading.Thread(target=self._run, name="revstore-log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._encode(record)
        except Exception:  # A library passed arguments that do not fit its message.
            line = None
        with self._changed:
            if line is None or self._queued_bytes >= QUEUE_BYTES_MAX:
                self.dropped += 1
                return
            self._lines.append(line)
            self._queued_bytes += len(line)
            self._changed.notify_all()
            if not self._is_slow and not self._wait_until_written(WRITE_WAIT_S):
                self._is_slow = True

    def close(self) -> None:
        """Write the queued lines and close the output (invariant 3)."""
        with self._changed:
            if not self._is_closing:
                self._is_closing = True
                self._changed.notify_all()
                self._wait_until_written(CLOSE_WAIT_S)
        super().close()

    def _wait_until_written(self, timeout_s: float) -> bool:
        return self._changed.wait_for(lambda: not self._lines, timeout_s)

    def _encode(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(errors="backslashreplace")

    def _run(self) -> None:
        while line := self._next_line():
            started = monotonic()
            is_written = self._write(line)
            is_slow = monotonic() - started > SLOW_WRITE_S
            if is_written and len(self._lines) == 1:
                self._report_drops()
            with self._changed:
                self._queued_bytes -= len(self._lines.popleft())
                self.dropped += not is_written
                self._is_slow = is_slow or (self._is_slow and bool(self._lines))
                self._changed.notify_all()
        with suppress(OSError):
            self._output.close()

    def _next_line(self) -> bytes | None:
        with self._changed:
            self._changed.wait_for(lambda: self._lines or self._is_closing)
            return self._lines[0] if self._lines else None

    def _write(self, line: bytes) -> bool:
        try:
            self._output.write(line)
        except (OSError, ValueError):
            return False
        return True

    def _report_drops(self) -> None:
        if count := self.dropped - self._reported:
            message = "dropped log lines because the output was blocked or failing"
            record = logging.LogRecord(
                "revstore", logging.WARNING, __file__, 0, message, (), None
            )
            record.fields = {"count": count}
            if self._write(self._encode(record)):
                self._reported += count


def _write_all(descriptor: int, data: bytes) -> None:
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:  # Another process made the pipe non-blocking.
            select.select((), (descriptor,), ())
