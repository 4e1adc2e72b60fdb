"""Support for mixed clusters: etcd's peer requests and snapshot format."""

from __future__ import annotations

from revstore.interfaces.peers import PeerTransport
from revstore_member.replica.peers.peering import Peering


def peering_class(transport: PeerTransport) -> type[Peering]:
    """Return the ``Peering`` class for a transport, importing only that one."""
    if not transport.capabilities.etcd_peers:
        return Peering
    from revstore_member.server.etcd.peering import EtcdPeering

    return EtcdPeering
