"""Registers the ``aiotcp`` transport."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_aiotcp.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_aiotcp.transport import StreamTransport

    return StreamTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="aiotcp",
            summary="Clients and peers over asyncio streams.",
            capabilities=CAPABILITIES,
            factory=make,
            api_version=2,
        )
    )
