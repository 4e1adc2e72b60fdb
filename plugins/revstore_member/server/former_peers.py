"""Finds out whether a member without data still belongs to a running cluster.

Suppose that A started alone, B and C were added later, and A has now lost its disk. If
``--restore-if-empty`` restored A from a backup, that would create a second cluster. A
cannot ask B and C, because its ``--initial-cluster`` does not name them. But they keep
trying to connect to A, so it listens on its peer port for a moment.

A caller is noticed only if it asks for the member ID that follows from this member's
flags. A member that was itself added at run time has another ID, so its peers go
unnoticed. So do peers that are down or cut off.
"""

from __future__ import annotations

import asyncio
from random import SystemRandom

from revstore.interfaces.peers import PeerHandler, PeerOptions
from revstore.plugin.manager import PluginManager
from revstore_member.replica.peers.peering import NO_CLUSTER, PeerSettings
from revstore_member.replica.startup.start import initial_member_id, initial_members
from revstore_member.server.config.load import LoadedConfig
from revstore_member.server.member_settings import member_settings
from revstore_member.server.server import peer_settings

MARGIN_S = 0.5
"""Added to the longest pause between a peer's attempts to connect."""


def find_former_peer(loaded: LoadedConfig) -> int | None:
    """Listen briefly, and return the ID of a member that connects, if one does.

    Raises:
        ConfigError: an address or a certificate cannot be used.
    """
    settings = member_settings(loaded)
    peers = peer_settings(
        loaded.config,
        PluginManager(),
        settings.consensus.options,
        loaded.peer_transport_options,
    )
    if peers is None:
        return None
    # Without data, the member's ID is known only from its flags, as at its first start.
    member_id = initial_member_id(settings, initial_members(settings))
    return asyncio.run(_wait_for_caller(member_id, peers))


async def _wait_for_caller(member_id: int, peers: PeerSettings) -> int | None:
    random = SystemRandom()
    # We do not know the cluster's ID, so use a placeholder. The transport then rejects
    # a caller that asks for our member ID, and reports it to ``on_other_cluster``.
    options = PeerOptions(
        NO_CLUSTER, member_id, tuple(peers.urls), random, tls=peers.tls
    )
    handler = _FirstCaller()
    links = await peers.transport.join(options, handler)
    try:
        return await asyncio.wait_for(handler.caller, options.retry_max_s + MARGIN_S)
    except TimeoutError:
        return None
    finally:
        await links.close()


class _FirstCaller(PeerHandler):
    """Records the first member that tries to connect."""

    def __init__(self) -> None:
        self.caller: asyncio.Future[int] = asyncio.Future()

    def on_other_cluster(self, member: int) -> None:
        if not self.caller.done():
            self.caller.set_result(member)
