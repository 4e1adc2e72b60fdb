"""Internal exceptions. A connection turns them into frames and events."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from revstore_http2.codes import ErrorCode, Status


@dataclass(eq=False)
class FatalError(Exception):
    """A connection error (RFC 9113, section 5.4.1)."""

    code: ErrorCode
    reason: str
    hostile: bool = False


protocol_error = partial(FatalError, ErrorCode.PROTOCOL_ERROR)
frame_size_error = partial(FatalError, ErrorCode.FRAME_SIZE_ERROR)
flow_control_error = partial(FatalError, ErrorCode.FLOW_CONTROL_ERROR)
abuse_error = partial(FatalError, ErrorCode.ENHANCE_YOUR_CALM, hostile=True)


@dataclass(eq=False)
class StreamError(Exception):
    """An error that resets the current frame's stream (RFC 9113, section 5.4.2)."""

    reason: str
    code: ErrorCode = ErrorCode.PROTOCOL_ERROR


@dataclass(eq=False)
class CallError(Exception):
    """An error that fails the call with a gRPC status."""

    message: str
    code: int = Status.INTERNAL


class HpackError(Exception):
    """An invalid header block, which is fatal to the connection (section 4.3)."""


class HeaderListTooLargeError(HpackError):
    """An oversized but valid block. The table is in sync, so only the call fails."""
