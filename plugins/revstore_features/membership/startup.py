"""Connects ``--auto-membership`` to a server's real files, peer port and archive.

``AutoOpening`` runs before the data directory is opened. It finds out from the peers
whether this process creates the cluster, joins it, or forces a new one. ``make_agent``
returns the part that runs afterwards. The rules are in ``automatic.decision``.
"""

from __future__ import annotations

import asyncio
from functools import partial
from random import SystemRandom

from msgspec.structs import replace

from revstore.common import logs
from revstore.common.detached import run_detached
from revstore.errors import ConfigError, RevstoreError
from revstore.interfaces.listener import History
from revstore.interfaces.peers import PeerOptions
from revstore_features.membership.automatic.agent import MembershipAgent
from revstore_features.membership.automatic.decision import Found
from revstore_features.membership.automatic.force_once import (
    ForceRequest,
    is_quorum_lost,
)
from revstore_features.membership.automatic.newcomer import (
    Newcomer,
    needs_identity,
    opening_settings,
)
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.peers.peering import NO_CLUSTER, PeerSettings
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.start import JoinInfo
from revstore_member.server import initial_restore
from revstore_member.server.asyncio_shell import RemovedError
from revstore_member.server.hookspecs import Opening, Preparation, Setup
from revstore_member.server.messenger import PeerMessenger
from revstore_member.server.security_warnings import verifies_peers
from revstore_member.state.snapshot.format import require_arrow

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


def make_agent(replica: Replica, setup: Setup) -> MembershipAgent:
    """Return the component for an open member."""
    settings, messenger = _pin_deployment(setup), make_messenger(setup.peers)
    is_alone = len(settings.initial_cluster) == 1
    restores = is_alone and initial_restore.restorers(settings)
    return MembershipAgent(
        settings,
        RepairFiles.of(settings),
        messenger,
        replica,
        partial(_would_restore_alone, settings) if restores else None,
        verifies_peers=verifies_peers(messenger.peers),
    )


def _pin_deployment(setup: Setup) -> MemberSettings:
    """Return the settings, with the deployment's identity taken from the flags.

    The archive and the check for copies identify a deployment by its token and members.
    A process that creates the cluster changes both before it opens, so fix them first.
    """
    return replace(setup.settings, deployment=setup.settings.own_deployment())


async def _would_restore_alone(settings: MemberSettings) -> bool:
    """Return whether this member, if it lost its disk now, would start a new cluster.

    It would not if its archive shows that it has peers; see ``AutoOpening._restore``.
    """
    find = partial(initial_restore.find_history, settings)
    try:
        history = await asyncio.wrap_future(run_detached(find, "restore"))
    except RevstoreError as exc:
        LOG.warn("failed to read the archive", reason=f"{exc}")
        return True
    return history is None or not history.had_peers


class AutoOpening(Preparation):
    """Finds out whether a member creates its cluster, joins it, or forces a new one."""

    def __init__(self, setup: Setup) -> None:
        """Raises: ConfigError if the plugins are unsuitable."""
        self._setup = setup
        settings = self._settings = _pin_deployment(setup)
        self._messenger = make_messenger(setup.peers)
        self._files = RepairFiles.of(settings)
        self._force = ForceRequest(self._files, setup.flags["force-new-cluster-once"])
        consensus = setup.plugins.find("consensus", settings.consensus.name)
        if not (consensus.capabilities.learner and consensus.capabilities.rebuild):
            raise ConfigError(
                "--auto-membership needs learners that can be refilled, which consensus "
                f"{consensus.name!r} does not have; leave the flag out"
            )
        require_arrow()  # Members join through snapshots, so fail before that.

    def handles_earlier_damage(self) -> bool:
        """Return True if this start joins or forces, which replaces a repair."""
        return needs_identity(self._files) or self._force.is_pending

    async def prepare(self, opening: Opening) -> Opening:
        """Raises: RemovedError, or the error of a restore."""
        # A repair has set this if it has replaced the log.
        outcome: Found | JoinInfo | None = opening.joining
        settings = self._settings
        must_force = self._force.is_pending and await is_quorum_lost(
            settings, self._messenger
        )
        if must_force:
            settings = replace(settings, force_new_cluster=True)
        if outcome is None and needs_identity(self._files):
            outcome = await self._find_identity(settings)
        settings = opening_settings(settings, outcome)
        if isinstance(outcome, Found):
            restore = partial(self._restore, settings)
            await asyncio.wrap_future(run_detached(restore, "restore"))
        joining = None if isinstance(outcome, Found) else outcome
        return Opening(settings, joining, is_force_chosen=must_force, can_rejoin=True)

    def on_opened(self) -> None:
        self._force.use_up()

    async def _find_identity(self, settings: MemberSettings) -> Found | JoinInfo:
        """Listen on the peer port, and ask the peers until the IDs are known."""
        if settings.name not in settings.initial_cluster:
            LOG.warn("this member was removed, and --initial-cluster does not list it")
            raise RemovedError("the member was removed")
        peers = self._messenger.peers
        random = SystemRandom()
        nonce = random.randrange(1, 1 << 64)
        newcomer = Newcomer(settings, self._files, self._messenger, nonce)
        # No peer has this cluster ID, so Raft connections fail and only queries work.
        options = PeerOptions(
            NO_CLUSTER, nonce, tuple(peers.urls), random, tls=peers.tls
        )
        links = await peers.transport.join(options, newcomer)
        try:
            return await newcomer.run()
        finally:
            await links.close()

    def _restore(self, founding: MemberSettings) -> None:
        """Fill a new cluster from a backup or the archive, if the flags ask for that."""
        source = initial_restore.Source.of(self._setup.flags)
        start = initial_restore.find_start(founding, source)
        if start is None:
            return
        had_peers = isinstance(start, History) and start.had_peers
        if had_peers and len(self._settings.initial_cluster) == 1:
            raise ConfigError(
                "the archive is from a cluster of several members, which may still be "
                "running; list them in --initial-cluster, or use 'revstore restore'"
            )
        if self._setup.restore is None:
            raise ConfigError("only 'revstore serve' can restore at startup")
        self._setup.restore(start, founding, self._setup.plugins)
