"""Errors that transports generate themselves.

The messages match grpc-go's, so that clients see the same text on every transport.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from revstore.errors import ApiError, Code

TEXT = {"content-type": "text/plain; charset=utf-8"}
"""Headers for a plain-text HTTP response."""

PEER_SERVICE = "revstore.Peers"
"""The gRPC service for peer traffic."""

INTERNAL_ERROR = ApiError(
    Code.INTERNAL, "revstore: internal error; the cause is in the server's log"
)
"""The response to a call whose handler raised (T-05)."""


def services_of(paths: Iterable[str]) -> frozenset[str]:
    """Return the service names in the given method paths."""
    return frozenset(path[1:].rpartition("/")[0] for path in paths)


def unimplemented(services: Container[str], path: str) -> ApiError:
    """Return the error for a path that is not in the table."""
    service, slash, method = path.removeprefix("/").rpartition("/")
    if not slash:
        return ApiError(Code.UNIMPLEMENTED, f"malformed method name: {path!r}")
    if service in services:
        text = f"unknown method {method} for service {service}"
    else:
        text = f"unknown service {service}"
        if PEER_SERVICE in services:
            text += "; this is a peer URL, clients use the client URLs"
    return ApiError(Code.UNIMPLEMENTED, text)
