"""Opens a server's member: the features prepare it, then attach to it, then it starts."""

from __future__ import annotations

from collections.abc import Callable
from random import Random, SystemRandom

from revstore.errors import Unavailable
from revstore_member.replica.mode import Mode, server_mode
from revstore_member.replica.startup.start import JoinInfo
from revstore_member.server import features
from revstore_member.server.asyncio_shell import AsyncNode, RemovedError
from revstore_member.server.hookspecs import Opening, Setup


class Opener:
    """Opens one member, as often as repairs make that necessary."""

    def __init__(
        self, setup: Setup, mode: Mode | None = None, random: Random | None = None
    ) -> None:
        """Raises: ConfigError or PluginError, if a feature is unusable."""
        self._setup = setup
        self._mode = mode or server_mode(may_block=False, may_poll=False)
        self._random = random or SystemRandom()
        self._features = features.installed()
        self._preparations = self._features.preparations(setup)

    def handles_earlier_damage(self) -> bool:
        """Return whether ``open`` itself deals with the notes about earlier damage."""
        return any(each.handles_earlier_damage() for each in self._preparations)

    async def open(
        self,
        joining: JoinInfo | None = None,
        on_opened: Callable[[AsyncNode], None] = lambda node: None,
    ) -> AsyncNode:
        """Open the member, and wait until it is ready to serve requests.

        ``on_opened`` is called once the data is open, before the wait for a leader.

        Raises:
            ConfigError, PluginError, StorageError: see ``open_member``.
            CorruptionError, OutdatedError: the data is damaged or stale.
            DivergedError: the data differs from other members'
                (``initial_corrupt_check``, or after a migration).
            RemovedError: the member was removed from its cluster.
            Unavailable: the member stopped during startup.
        """
        setup = self._setup
        opening = Opening(setup.settings, joining)
        for preparation in self._preparations:
            opening = await preparation.prepare(opening)
        node = AsyncNode(
            opening.settings, setup.plugins, setup.peers, self._mode, self._random
        )
        await node.open_data(opening.joining, is_force_chosen=opening.is_force_chosen)
        replica = node.replica
        try:
            for preparation in self._preparations:
                preparation.on_opened()
            self._features.attach(replica, setup, opening)
            on_opened(node)
            await node.start()
        except BaseException as exc:
            await node.close()
            if not isinstance(exc, Unavailable):
                raise
            if replica.damage is not None:
                raise replica.damage from None
            if opening.can_rejoin and replica.removed and not replica.failure:
                raise RemovedError("the member was removed") from exc
            raise
        return node
