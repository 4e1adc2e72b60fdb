"""The capabilities of the "etcd" transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

CAPABILITIES = TransportCapabilities(peers=True, etcd_peers=True, tls=True)
