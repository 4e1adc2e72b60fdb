"""Does a server's I/O for ``--auto-membership`` (``replica.auto_membership``)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from random import SystemRandom

from msgspec.structs import replace

from revstore.common import logs
from revstore.common.detached import run_detached
from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore.interfaces.listener import History
from revstore.interfaces.peers import PeerOptions
from revstore.plugin.manager import PluginManager
from revstore.replica.auto_membership.decision import Found
from revstore.replica.auto_membership.forcing import ForceRequest, is_quorum_lost
from revstore.replica.auto_membership.newcomer import (
    Newcomer,
    needs_identity,
    opening_settings,
)
from revstore.replica.auto_membership.resident import Resident
from revstore.replica.damage.repair_files import RepairFiles
from revstore.replica.mode import Mode
from revstore.replica.peers.peering import NO_CLUSTER, PeerSettings
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.bootstrap import JoinInfo
from revstore.server import initial_restore
from revstore.server.asyncio_shell import AsyncNode, RemovedError
from revstore.server.messenger import PeerMessenger
from revstore.server.security_warnings import verifies_peers
from revstore.state.snapshot.format import require_arrow

LOG = logs.get(__name__)

ASK_TIMEOUT_S = 3.0


def make_messenger(peers: PeerSettings | None) -> PeerMessenger:
    """Raises: ConfigError if the consensus or the transport is unsuitable."""
    if peers is None or peers.transport.capabilities.etcd_peers:
        raise ConfigError(
            "--auto-membership needs a consensus for several members, such as raft, "
            "and a --peer-transport other than etcd"
        )
    return PeerMessenger(peers, ASK_TIMEOUT_S)


class AutoOpener:
    """Opens a member that founds, joins and leaves its cluster by itself."""

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager,
        peers: PeerSettings | None,
        mode: Mode,
        restore: initial_restore.Restore | None,
        force_number: int,
        source: initial_restore.Source | None = None,
    ) -> None:
        """Raises: ConfigError if the plugins are unsuitable."""
        self._settings = replace(settings, deployment=settings.own_deployment())
        self._source = source
        self._plugins = plugins
        self._restore_history = restore
        self._messenger = make_messenger(peers)
        self._files = RepairFiles.of(settings)
        self._force = ForceRequest(self._files, force_number)
        self._open = partial(AsyncNode.open, plugins=plugins, peers=peers, mode=mode)
        consensus = plugins.find("consensus", settings.consensus.name)
        if not (consensus.capabilities.learner and consensus.capabilities.rebuild):
            raise ConfigError(
                "--auto-membership needs learners that can be refilled, which consensus "
                f"{consensus.name!r} does not have; leave the flag out"
            )
        require_arrow()

    def opens_unchecked(self) -> bool:
        """Return whether ``open`` itself deals with the notes about earlier damage."""
        return needs_identity(self._files) or self._force.is_pending

    async def open(
        self,
        joining: JoinInfo | None = None,
        on_opened: Callable[[AsyncNode], None] = lambda node: None,
    ) -> AsyncNode:
        """Like ``AsyncNode.open``. Also raises RemovedError."""
        outcome: Found | JoinInfo | None = joining
        settings = self._settings
        is_lost = self._force.is_pending and await is_quorum_lost(
            settings, self._messenger
        )
        if is_lost:
            settings = replace(settings, force_new_cluster=True)
        if outcome is None and needs_identity(self._files):
            outcome = await self._find_identity(settings)
        settings = opening_settings(settings, outcome)
        if isinstance(outcome, Found):
            restore = partial(self._restore, settings)
            await asyncio.wrap_future(run_detached(restore, "restore"))
        else:
            joining = outcome
        nodes: list[AsyncNode] = []

        def attach(node: AsyncNode) -> None:
            nodes.append(node)
            self._force.use_up()
            self._attach_resident(node)
            on_opened(node)

        try:
            return await self._open(
                settings, joining=joining, on_opened=attach, is_force_checked=is_lost
            )
        except Unavailable as exc:
            if nodes and nodes[0].replica.removed and not nodes[0].replica.failure:
                raise RemovedError("the member was removed") from exc
            raise

    async def _find_identity(self, settings: MemberSettings) -> Found | JoinInfo:
        if settings.name not in settings.initial_cluster:
            LOG.warn("this member was removed, and --initial-cluster does not list it")
            raise RemovedError("the member was removed")
        peers = self._messenger.peers
        random = SystemRandom()
        nonce = random.randrange(1, 1 << 64)
        newcomer = Newcomer(settings, self._files, self._messenger, nonce)
        # No caller has these IDs, so only queries get through.
        options = PeerOptions(
            NO_CLUSTER, nonce, tuple(peers.urls), random, tls=peers.tls
        )
        links = await peers.transport.join(options, newcomer)
        try:
            return await newcomer.run()
        finally:
            await links.close()

    def _attach_resident(self, node: AsyncNode) -> None:
        settings = self._settings
        is_alone = len(settings.initial_cluster) == 1
        restores = is_alone and initial_restore.restorers(settings)
        check = self._would_restore_alone if restores else None
        resident = Resident(
            settings,
            self._files,
            self._messenger,
            node.replica,
            check,
            verifies_peers=verifies_peers(self._messenger.peers),
        )
        node.may_serve = resident.may_serve
        node.can_rejoin = True
        node.run_until_closed(resident.run())

    def _restore(self, founding: MemberSettings) -> None:
        start = initial_restore.find_start(founding, self._source)
        if start is None:
            return
        had_peers = isinstance(start, History) and start.had_peers
        if had_peers and len(self._settings.initial_cluster) == 1:
            raise ConfigError(
                "the archive is from a cluster of several members, which may still be "
                "running; list them in --initial-cluster, or use 'revstore restore'"
            )
        if self._restore_history is None:
            raise ConfigError("only 'revstore serve' can restore at startup")
        self._restore_history(start, founding, self._plugins)

    async def _would_restore_alone(self) -> bool:
        find = partial(initial_restore.find_history, self._settings)
        try:
            history = await asyncio.wrap_future(run_detached(find, "restore"))
        except RevstoreError as exc:
            LOG.warn("failed to read the archive", reason=f"{exc}")
            return True
        return history is None or not history.had_peers
