"""The URL schemes and capabilities of the ``aiotcp`` transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

SCHEME = "aiotcp"
TLS_SCHEME = SCHEME + "s"
CAPABILITIES = TransportCapabilities(
    clients=True,
    peers=True,
    tls=True,
    channel_schemes=(SCHEME, TLS_SCHEME),
    tls_schemes=(TLS_SCHEME,),
)
