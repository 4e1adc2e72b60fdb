"""The JSON gateway's streamed responses.

Invariants:

1. Each message becomes one line and one chunk, in order, and with its header unchanged.
2. Messages are converted in batches, so a stream keeps up with any number of messages
   per loop iteration. A stream has at most one batch, converted or not.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.message import Message

from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.transport import HttpBody
from revstore_features.gateway.conversions import Conversions, size_class
from revstore_features.gateway.json_messages import (
    error_to_json,
    to_json,
    to_json_at_once,
    write_value,
)
from revstore_features.gateway.requests import INLINE_BYTES_MAX
from revstore_member.api.inprocess import DirectStream

STREAM_MESSAGES_MAX = 8192
"""The limit on unread messages. It must exceed the revisions of one loop iteration, or
the watch hub would take a client that keeps up for a slow one."""
BATCH_BYTES = 256 * 1024
"""A batch ends with the message that takes it to this size."""
STEP_BYTES = 2048
"""Small messages share a step up to this size."""


def error_line(error: ApiError) -> bytes:
    return _line("error", error_to_json(error))


@dataclass(eq=False)
class StreamBody(HttpBody):
    """A streaming response body, with one JSON object per line."""

    _conversions: Conversions
    _stream: DirectStream
    _response_type: type[Message]
    _unregister: Callable[[], None]
    _wake: Callable[[], None] | None = None
    _lines: deque[bytes] = field(default_factory=deque)
    _converting: bool = False
    _in_take: bool = False
    """True during ``take``, when the transport does not need to be woken up."""
    _closed: bool = False

    def start(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        if not self._stream.closed:  # Only closing would break this reference cycle.
            self._stream.on_event = self._notify

    def take(self) -> bytes | None:
        if not (self._lines or self._converting or self._closed):
            self._in_take = True
            self._read()
            self._in_take = False
        if self._lines:
            return self._lines.popleft()
        return None if self._closed else b""

    def close(self) -> None:
        self._unregister()
        self._wake = None
        self._stream.cancel()

    def _is_abandoned(self) -> bool:
        return self._wake is None

    def _notify(self) -> None:
        if self._wake is not None and not self._in_take:
            self._wake()

    def _read(self) -> None:
        """Start converting the next batch, or finish the body."""
        stream = self._stream
        batch: list[bytes] = []
        size = 0
        while size < BATCH_BYTES and (message := stream.take()) is not None:
            batch.append(message)
            size += len(message)
        if size > INLINE_BYTES_MAX:
            self._converting = True
            steps = self._convert_in_steps(batch)
            queue = size_class("stream", size)
            self._conversions.run(queue, steps, self._on_converted, self._is_abandoned)
        elif batch:
            self._lines.extend(map(self._convert_at_once, batch))
        elif stream.closed:
            self._finish(stream.error)

    def _convert_at_once(self, message: bytes) -> bytes:
        return _line("result", to_json_at_once(self._response_type, message))

    def _convert_in_steps(self, batch: list[bytes]) -> Steps[list[bytes]]:
        lines = []
        step_bytes = 0
        for message in batch:
            if step_bytes >= STEP_BYTES:
                step_bytes = 0
                yield
            step_bytes += len(message)
            if len(message) <= INLINE_BYTES_MAX:
                lines.append(self._convert_at_once(message))
            else:
                value = yield from to_json(self._response_type.DESCRIPTOR, message)
                lines.append(_line("result", value))
        return lines

    def _on_converted(self, lines: list[bytes] | ApiError) -> None:
        self._converting = False
        if isinstance(lines, ApiError):
            # Sending later messages would hide the gap from the client.
            self._stream.cancel()
            self._finish(lines)
        else:
            self._lines.extend(lines)
        self._notify()

    def _finish(self, error: ApiError | None) -> None:
        self._closed = True
        self._unregister()
        if error is not None:
            self._lines.append(error_line(error))


def _line(name: str, value: Any) -> bytes:
    return write_value({name: value}) + b"\n"
