"""The URL scheme and capabilities of the ``percall`` transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

SCHEME = "percall"
CAPABILITIES = TransportCapabilities(
    clients=True, channel_schemes=(SCHEME,), ignores_keepalive=True
)
