"""Registers the "tcp" transport plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_tcp.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    """Create the transport."""
    from revstore_tcp.transport import TcpTransport

    return TcpTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="tcp",
            summary="A compact protocol over plain sockets, for clients and peers.",
            capabilities=CAPABILITIES,
            factory=make,
        )
    )
