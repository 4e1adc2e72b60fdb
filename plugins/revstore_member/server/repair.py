"""Opens a server's member, and repairs it first if its data is damaged.

A repair replaces the damaged files with a peer's data (``damage.repair``). Meanwhile,
the client ports answer health probes. Opening may then find further damage, so the two
alternate until the member is open, or a repair is refused:

    the member's state                                  action
    --------------------------------------------------  --------------------------
    intact                                              open
    *diverged*: its log contradicts the leader's        exit; it may have the only
                                                        copy of a write
    damaged, and its log is external (PostgreSQL)       set all files aside; they
                                                        are only a cache
    damaged, with a log of its own                      ``Repair.run``
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence

from revstore.common import logs
from revstore.errors import CorruptionError, DivergedError, OutdatedError
from revstore_member.replica.damage.notes import Damage, find_known_damage
from revstore_member.replica.damage.repair import Repair
from revstore_member.replica.damage.repair_decision import (
    Ids,
    Support,
    find_unsupported,
)
from revstore_member.replica.damage.repair_files import RepairFiles, read_contacts
from revstore_member.replica.mode import server_mode
from revstore_member.replica.startup.start import RejoinInfo
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.server.client_sockets import Listener, groups_calls
from revstore_member.server.hookspecs import Repairing, Setup, Starting
from revstore_member.server.opener import Opener
from revstore_member.server.repair_host import ServerHost
from revstore_member.server.startup_ports import (
    serve_while_repairing,
    serve_while_starting,
)

LOG = logs.get(__name__)


class Repairs:
    """Opens a server's member, repairing it as often as necessary."""

    def __init__(self, setup: Setup, listeners: Sequence[Listener]) -> None:
        self._setup = setup
        self._settings = setup.settings
        self._plugins = setup.plugins
        self._listeners = listeners
        # If the member syncs its log on the event loop, a stalled disk blocks the loop.
        # A metrics port must still answer health probes, so it rules out such syncs.
        may_block = not setup.flags["listen-metrics-urls"]
        mode = server_mode(groups_calls=groups_calls(listeners), may_block=may_block)
        self._opener = Opener(setup, mode)
        self._files = RepairFiles.of(setup.settings)
        self._host = ServerHost(setup, self._files)
        self.repair = Repair(setup.settings, self._files, self._host)
        """The server reports its ``count`` as a metric."""

    async def open_node(self, damage: Damage | None) -> AsyncNode:
        """Open the member. Pass the damage that it was closed for, if any.

        Raises:
            CorruptionError: the data cannot be repaired; the message says what to do.
            RevstoreError: see ``Opener.open``.
        """
        # An earlier process may have left a note about damage. Ignore it if
        # --auto-membership is about to join as a new member or to force a new cluster.
        # Either takes the place of a repair.
        if damage is None and not self._opener.handles_earlier_damage():
            damage = find_known_damage(self._files, self._settings)
        if damage is None:
            try:
                return await self._open_intact()
            except (CorruptionError, OutdatedError) as exc:
                damage = exc
        while not isinstance(damage, DivergedError):
            LOG.error("this member's data is damaged", error=f"{damage}")
            phase = Repairing(damage, self.repair.count)
            async with serve_while_repairing(self._listeners, phase, self._setup):
                # If the damage was known from the start, ``_open_intact`` has not run,
                # so --convert-backend has not been applied yet.
                await self._convert_backend()
                self._host.load_layers()
                ids = await self._replace_files(damage)
                # If the repair has set the log aside (a *rebuild*), it returns the
                # member's IDs, with which ``open`` creates a new log.
                joining = None if ids is None else RejoinInfo(*ids)
                try:
                    node = await self._opener.open(joining)
                except (CorruptionError, OutdatedError) as exc:
                    damage = exc
                    continue
                # A CORRUPT alarm for this member was about the replaced data.
                node.replica.rebuild.clear_alarm()
                return node
        raise damage

    async def _open_intact(self) -> AsyncNode:
        # The probes report on the node as soon as its data is open, which is before
        # ``open`` returns: that also waits for a leader.
        opened: list[AsyncNode] = []
        phase = Starting(lambda: opened[0] if opened else None)
        async with serve_while_starting(self._listeners, phase, self._setup):
            await self._convert_backend()
            # A feature may set the files aside, or join a cluster, before they are opened.
            self._host.load_layers()
            return await self._opener.open(on_opened=opened.append)

    async def _convert_backend(self) -> None:
        """Apply ``--convert-backend``, on a thread so that probes and signals work."""
        if not self._settings.convert_backend:
            return
        from revstore_member.replica.startup.conversion import convert_backend

        canceled = threading.Event()
        try:
            await asyncio.to_thread(
                convert_backend, self._settings, self._plugins, canceled.is_set
            )
        finally:
            canceled.set()  # Canceling this task does not stop the thread by itself.

    async def _replace_files(self, damage: Damage) -> Ids | None:
        """Repair the files. Return the IDs for a new log, if the member needs one."""
        peers = self._setup.peers
        consensus = self._plugins.find("consensus", self._settings.consensus.name)
        is_external = consensus.capabilities.external_log
        support = Support(
            has_peers=peers is not None,
            uses_etcd_protocol=bool(peers and peers.transport.capabilities.etcd_peers),
            is_enabled=self._setup.flags["self-repair"],
            consensus=consensus.name,
            can_refill=is_external or consensus.capabilities.rebuild,
        )
        unsupported = find_unsupported(support)
        if is_external:
            await self._set_cache_aside(damage, unsupported)
            return None
        unsupported = unsupported or await self._check_not_copy()
        return await self.repair.run(damage, unsupported)

    async def _set_cache_aside(self, damage: Damage, unsupported: str) -> None:
        """Empty a member whose log is external. It refills from there when it opens."""
        from revstore_member.server.external.session import find_rebuild_obstacle

        repair = self.repair
        repair.check_allowed(damage, unsupported)
        obstacle = await find_rebuild_obstacle(self._settings, self._plugins)
        size = self._files.sizes().backend
        if obstacle := obstacle or repair.lack_of_room(size, keep_log=False):
            raise repair.give_up(damage, obstacle)
        repair.replace_all(size)

    async def _check_not_copy(self) -> str:
        """Return a reason against a repair if the directory is a running member's copy.

        A repair connects to the peers under that member's ID, and would displace the
        original's connections. Return "" if no original is found.
        """
        contacts = read_contacts(self._settings.data_dir)
        if contacts is None:
            return ""
        # This process does not listen on its peer port yet, so any response is another's.
        statuses = await self._host.ask(self._settings.peer_urls)
        if any(status.member_id == contacts.member_id for status in statuses):
            return "another process serves its peer URL, so it runs on a copy"
        return ""
