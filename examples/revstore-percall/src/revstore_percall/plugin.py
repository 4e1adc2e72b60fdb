"""Registers the ``percall`` transport."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_percall.transport import CAPABILITIES, PerCallTransport


def make(options: NoOptions) -> Transport:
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
