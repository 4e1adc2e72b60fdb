"""Registers the "etcd" transport plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import NoOptions, TransportPlugin, hookimpl
from revstore.interfaces.transport import Transport
from revstore_etcd.declarations import CAPABILITIES


def make(options: NoOptions) -> Transport:
    """Create the transport."""
    from revstore_etcd.transport import EtcdTransport

    return EtcdTransport()


@hookimpl
def revstore_register_transport(register: Callable[[TransportPlugin], None]) -> None:
    register(
        TransportPlugin(
            name="etcd",
            summary="etcd's native peer protocol, for joining an etcd cluster.",
            capabilities=CAPABILITIES,
            factory=make,
        )
    )
