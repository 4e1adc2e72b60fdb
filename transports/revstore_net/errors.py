"""Errors used internally by the transports."""

from __future__ import annotations

from revstore.errors import TransportError


class ProtocolError(TransportError):
    """The remote side violated the protocol."""


class RejectedError(TransportError):
    """A peer rejected this member."""


class HttpStatusError(Exception):
    """Aborts an HTTP request with an error response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def size_error(what: str, size: int, limit: int) -> ProtocolError:
    """Return the error for oversized input."""
    return ProtocolError(f"a {what} of {size} bytes is over the limit of {limit}")
