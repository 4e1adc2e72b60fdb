"""Keeps a new member out of a cluster that has etcd members older than 3.7.

They apply some entries differently, and etcd 3.4 crashes for good on the entry that
publishes a member's name. The transport exchanges no message with them (E-05); this
check comes earlier, so that the member creates no data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.etcd_peers import VERSION_REQUEST
from revstore.version import CLUSTER_VERSION
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.server.etcd.versions import FALLBACK_VERSION, Versions, major_minor

SUPPORTED = major_minor(CLUSTER_VERSION)
ADVICE = (
    "revstore can only run beside etcd {}.{}. Remove this member ('etcdctl member "
    "remove'), and either upgrade every etcd member first, or stop them all and convert "
    "each data directory with 'revstore migrate'"
).format(*SUPPORTED)


async def check_versions(
    urls_by_member: Sequence[Sequence[str]], peers: PeerSettings, timeout_s: float
) -> None:
    """Raise ConfigError unless this member may run beside the given ones."""
    urls = [url for member_urls in urls_by_member for url in member_urls]
    responses = await asyncio.gather(*(_ask(url, peers, timeout_s) for url in urls))
    known = {url: r for url, r in zip(urls, responses, strict=True) if r is not None}
    for url, versions in known.items():
        if major_minor(versions.etcdserver) < SUPPORTED:
            raise ConfigError(f"{url} runs etcd {versions.etcdserver}, but {ADVICE}")
    silent = [each[0] for each in urls_by_member if known.keys().isdisjoint(each)]
    for versions in known.values():
        cluster = major_minor(versions.etcdcluster)
        found = f"the cluster's version is {versions.etcdcluster}"
        if cluster > SUPPORTED:
            raise ConfigError(f"{found}, which is too new; upgrade revstore")
        # The cluster's version is its oldest member's, once all have reported theirs.
        if silent and FALLBACK_VERSION < cluster < SUPPORTED:
            raise ConfigError(
                f"{found}, and {silent[0]} does not report its own; start or remove "
                f"that member. {ADVICE}"
            )


async def _ask(url: str, peers: PeerSettings, timeout_s: float) -> Versions | None:
    try:
        body = await peers.transport.ask(url, VERSION_REQUEST, peers.tls, timeout_s)
        return msgspec.json.decode(body, type=Versions)
    except (TransportError, msgspec.MsgspecError):
        return None
