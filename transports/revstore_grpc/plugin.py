"""Registers the "grpc" transport plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_grpc.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    """Create the transport."""
    from revstore_grpc.transport import GrpcTransport

    return GrpcTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="grpc",
            summary="Fast gRPC on the built-in HTTP/2 stack, without grpcio.",
            capabilities=CAPABILITIES,
            factory=make,
        )
    )
