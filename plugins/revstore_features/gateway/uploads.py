"""Reads a streaming call's requests while its body is still arriving.

Over HTTP/2, a client can renew leases or create watchers on one request for ever.

Invariants:

1. Bytes stay with the transport, and count toward its limits, until a request is whole.
2. Each byte is scanned once. Bodies take turns, ``SCAN_BYTES`` at a time.
"""

from __future__ import annotations

import re

from revstore.common.steps import Steps, finish
from revstore.errors import ApiError
from revstore.interfaces.transport import HttpUpload
from revstore_features.gateway.requests import MESSAGES_PER_STEP, Body, RequestReader
from revstore_features.gateway.rules import Rule
from revstore_member.api.inprocess import DirectStream

SCAN_BYTES = 2048

_SPECIAL = re.compile(rb'[{}\[\]"\\]')


class ValueScanner:
    """Finds where JSON objects end, in text that arrives in pieces."""

    def __init__(self) -> None:
        self._depth = 0
        self._is_in_string = False
        self._is_escaped = False
        """True if the previous piece ended with the backslash of an escape."""

    def scan(self, piece: bytes, values_max: int) -> tuple[int, int]:
        """Return the bytes scanned, and where the last whole value ends in them, or 0.

        Invalid text ends somewhere too, and is left to the parser.
        """
        escaped = 0 if self._is_escaped else -1
        end = 0
        for match in _SPECIAL.finditer(piece):
            character = match[0]
            if match.start() == escaped:
                continue
            if character == b'"':
                self._is_in_string = not self._is_in_string
            elif character == b"\\":
                escaped = match.end()
            elif self._is_in_string:
                continue
            elif character in b"{[":
                self._depth += 1
            elif self._depth > 1:
                self._depth -= 1
            else:
                self._depth = 0
                end = match.end()
                values_max -= 1
                if not values_max:
                    self._is_escaped = False
                    return end, end
        self._is_escaped = escaped == len(piece)
        return len(piece), end


class UploadReader:
    """Passes the requests of one body to their stream, in order."""

    def __init__(
        self,
        upload: HttpUpload,
        stream: DirectStream,
        rule: Rule,
        reader: RequestReader,
    ) -> None:
        self._upload = upload
        self._stream = stream
        self._rule = rule
        self._reader = reader
        self._conversions = reader.conversions
        self._scanner = ValueScanner()
        self._scanned = 0
        """The length of the scanned part of the upload's buffer."""
        self._is_busy = False

    def start(self) -> None:
        """Read the first piece at once, so that a flood of streams does not queue."""
        self._upload.start(self.wake)
        if not self._stream.closed:
            self._is_busy = True
            self._read(finish(self._scan()))

    def wake(self) -> None:
        """Read what has arrived, unless that is in progress."""
        has_work = self._scanned < len(self._upload.buffer) or self._upload.is_complete
        if has_work and not self._is_busy and not self._stream.closed:
            self._is_busy = True
            self._conversions.run("upload", self._scan(), self._read, self._is_closed)

    def _is_closed(self) -> bool:
        return self._stream.closed

    def _scan(self) -> Steps[bytes]:
        """Take the requests that end in the next piece out of the buffer."""
        yield from ()
        upload = self._upload
        start = self._scanned
        piece = bytes(upload.buffer[start : start + SCAN_BYTES])
        scanned, end = self._scanner.scan(piece, MESSAGES_PER_STEP)
        self._scanned += scanned
        size = start + end if end else 0
        if upload.is_complete and self._scanned == len(upload.buffer):
            size = self._scanned  # The parser reports whatever is left over.
        self._scanned -= size
        return upload.take(size)

    def _read(self, text: bytes | ApiError) -> None:
        if isinstance(text, ApiError):
            self._push(text)
        else:
            self._reader.read(Body(self._rule, text, self._push, self._is_closed))

    def _push(self, requests: list[bytes] | ApiError) -> None:
        stream = self._stream
        if isinstance(requests, ApiError):
            stream.abort(requests)
            return
        for request in requests:
            stream.push(request)
        if self._upload.is_complete and not self._upload.buffer:
            stream.half_close()
        else:
            self._is_busy = False
            self.wake()
