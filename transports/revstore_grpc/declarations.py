"""The capabilities of the "grpc" transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

CAPABILITIES = TransportCapabilities(
    clients=True,
    peers=True,
    tls=True,
    http=True,
    channel_schemes=("http", "https", "unix", "unixs"),
    groups_calls=True,
    checks_descriptors=True,
    http_ports=True,
)
