"""Writes the audit log on its own thread.

Invariants:

1. The loop never waits for the file. Beyond ``QUEUE_BYTES_MAX``, lines are dropped.
2. A line that is dropped, or that fails to be written, is counted. Once the file works,
   a line of its own reports the count.
"""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from datetime import UTC, datetime

import msgspec

from revstore.common import logs
from revstore.common.log_sink import Output
from revstore_features.audit.records import Fields

LOG = logs.get(__name__)

QUEUE_BYTES_MAX = 16 * 1024 * 1024
WRITE_LINES_MAX = 1000
"""A file is rotated only between writes, and a failed write loses all its lines."""
CLOSE_WAIT_S = 2.0


class AuditWriter:
    """Queues lines for an output. One thread at a time may call its methods."""

    def __init__(self, output: Output) -> None:
        self.written = 0
        self._output = output
        self._lines: list[bytes] = []
        self._queued_bytes = 0
        """Includes the lines that are being written."""
        self._refused = 0
        self._failed = 0
        self._reported = 0
        self._is_failing = False
        self._is_closing = False
        self._lock = threading.Lock()
        self._has_work = threading.Event()
        self._thread = threading.Thread(
            target=self._run, name="revstore-audit", daemon=True
        )
        self._thread.start()

    @property
    def dropped(self) -> int:
        return self._refused + self._failed

    @property
    def is_half_full(self) -> bool:
        return self._queued_bytes > QUEUE_BYTES_MAX // 2

    def add(self, fields: Fields) -> None:
        """Queue a line, which is written after the next ``wake``."""
        if self._queued_bytes >= QUEUE_BYTES_MAX:
            self.count_dropped()
            return
        line = _encode(fields)
        with self._lock:
            self._lines.append(line)
            self._queued_bytes += len(line)

    def count_dropped(self) -> None:
        self._refused += 1

    def wake(self) -> None:
        """Start writing. Waking the thread for each line would cost more than the line."""
        if self._lines or self.dropped > self._reported:
            self._has_work.set()

    def close(self) -> None:
        """Write the queued lines and close the output, unless that takes too long."""
        self._is_closing = True
        self._has_work.set()
        self._thread.join(CLOSE_WAIT_S)
        if self._thread.is_alive():
            LOG.warn("the audit log is blocked; its last lines are lost")

    def _run(self) -> None:
        is_last = False
        while not is_last:
            self._has_work.wait()
            self._has_work.clear()
            is_last = self._is_closing
            self._write_queued()
            self._report_drops()
        with suppress(OSError):
            self._output.close()

    def _write_queued(self) -> None:
        with self._lock:
            lines, self._lines = self._lines, []
        for start in range(0, len(lines), WRITE_LINES_MAX):
            part = lines[start : start + WRITE_LINES_MAX]
            data = b"".join(part)
            if self._write(data):
                self.written += len(part)
            else:
                self._failed += len(part)
            with self._lock:
                self._queued_bytes -= len(data)

    def _report_drops(self) -> None:
        if count := self.dropped - self._reported:
            line = _encode({"time": datetime.now(UTC), "op": "dropped", "count": count})
            if self._write(line):
                self._reported += count

    def _write(self, data: bytes) -> bool:
        try:
            # A full disk may have cut a line short, which must not spoil the next one.
            self._output.write(b"\n" + data if self._is_failing else data)
        except (OSError, ValueError) as exc:
            if not self._is_failing:
                LOG.warn("failed to write the audit log", error=str(exc))
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing


def _encode(fields: Fields) -> bytes:
    line = msgspec.json.encode(fields)
    if not line.decode().isprintable():
        # JSON permits characters that end a line for some readers, or steer a terminal.
        line = json.dumps(json.loads(line), separators=(",", ":")).encode()
    return line + b"\n"
