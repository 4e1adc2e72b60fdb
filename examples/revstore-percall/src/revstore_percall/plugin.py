"""Registers the ``percall`` transport."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_percall.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_percall.transport import PerCallTransport

    return PerCallTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="percall",
            summary="One TCP connection per call.",
            capabilities=CAPABILITIES,
            factory=make,
            api_version=2,
        )
    )
