"""Registers the "grpcio" transport plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.errors import PluginError
from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.plugin_tools import install_hint
from revstore.interfaces.transport import Transport
from revstore_grpcio.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    """Create the transport. Raises: PluginError if grpcio is not installed."""
    try:
        from revstore_grpcio.transport import GrpcioTransport
    except ModuleNotFoundError as error:
        if error.name is None or error.name.partition(".")[0] != "grpc":
            raise
        raise PluginError(
            'the "grpcio" transport requires grpcio: ' + install_hint("grpc")
        ) from error
    return GrpcioTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="grpcio",
            summary="etcd's gRPC API on the grpcio library, for clients.",
            capabilities=CAPABILITIES,
            factory=make,
            extra="grpc",
        )
    )
