"""Sends log lines to systemd's journal, each with its priority.

The protocol is described at https://systemd.io/JOURNAL_NATIVE_PROTOCOL/.
"""

from __future__ import annotations

import logging
import socket
from pathlib import Path

from revstore.common.log_sink import Output

SOCKET = "/run/systemd/journal/socket"
_PRIORITIES = {logging.DEBUG: 7, logging.INFO: 6, logging.WARNING: 4, logging.ERROR: 3}
_CRITICAL = 2
_END_OF_FIELDS = "\n\n"


class JournalFormatter(logging.Formatter):
    """Puts the journal's fields and an empty line before another formatter's text."""

    def __init__(self, formatter: logging.Formatter) -> None:
        super().__init__()
        self._formatter = formatter

    def format(self, record: logging.LogRecord) -> str:
        fitting = (p for level, p in _PRIORITIES.items() if record.levelno <= level)
        fields = [
            f"PRIORITY={next(fitting, _CRITICAL)}",
            "SYSLOG_IDENTIFIER=revstore",
            f"PACKAGE={Path(record.pathname).parent.name}",
        ]
        return "\n".join(fields) + _END_OF_FIELDS + self._formatter.format(record)


class JournalOutput:
    """Takes a ``JournalFormatter``'s lines. Those that fail go to ``fallback``."""

    def __init__(self, fallback: Output) -> None:
        self._fallback = fallback
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)

    def write(self, data: bytes) -> None:
        fields, _, line = data.partition(_END_OF_FIELDS.encode())
        # With its length before it, no text in a message can pass for a further field.
        size = len(line.removesuffix(b"\n")).to_bytes(8, "little")
        try:
            # Unconnected, so that a restart of the journal goes unnoticed.
            self._socket.sendto(fields + b"\nMESSAGE\n" + size + line, SOCKET)
        except OSError:  # There is no journal, or the line is too long for a datagram.
            self._fallback.write(line)

    def close(self) -> None:
        self._socket.close()
