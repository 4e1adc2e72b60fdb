"""Opens a server's member, and does the I/O for its repairs (``damage.repair``)."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from random import SystemRandom
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.common.clock import MonotonicClock
from revstore.errors import (
    CorruptionError,
    DivergedError,
    OutdatedError,
    TransportError,
)
from revstore.interfaces.backend import Backend
from revstore.interfaces.peers import IncomingStream, Lane, PeerHandler, PeerOptions
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage.rebuild import COPY
from revstore_member.replica.damage.repair import Damage, Repair
from revstore_member.replica.damage.repair_files import RepairFiles, read_contacts
from revstore_member.replica.mode import server_mode
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.peers.peer_status import (
    STATUS_REQUEST,
    PeerStatus,
    decode_peer_status,
)
from revstore_member.replica.peers.peering import CALL
from revstore_member.replica.peers.snapshot_streams import receive_snapshot
from revstore_member.replica.startup.bootstrap import RejoinInfo
from revstore_member.replica.startup.datadir import DataDir, has_data
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.server.client_sockets import Listener, groups_calls
from revstore_member.server.hookspecs import Repairing, Setup, Starting
from revstore_member.server.opener import Opener
from revstore_member.server.startup_ports import (
    serve_while_repairing,
    serve_while_starting,
)
from revstore_member.state.apply.entries import decode_metadata
from revstore_member.state.mvcc.tables import KEYSPACES

if TYPE_CHECKING:
    from revstore_member.replica.damage.backend_copy import BackendCopy

LOG = logs.get(__name__)

ASK_TIMEOUT_S = 3.0
OFFER_TIMEOUT_S = 10.0
"""The time for a peer to connect, flush its backend and begin to send it."""
RETRY_S = 0.2


class Repairs:
    """Opens a server's member, repairing it as often as necessary. A ``Host``."""

    def __init__(self, setup: Setup, listeners: Sequence[Listener]) -> None:
        settings, peers, flags = setup.settings, setup.peers, setup.flags
        self._settings, self._plugins, self._peers = settings, setup.plugins, peers
        self._setup, self._listeners = setup, listeners
        # A stalled sync on the loop would silence the probes.
        may_block = not flags["listen-metrics-urls"]
        mode = server_mode(groups_calls=groups_calls(listeners), may_block=may_block)
        self._opener = Opener(setup, mode)
        self._refusal = (
            "" if flags["self-repair"] else "it runs with --self-repair=false"
        )
        if peers is None:
            self._refusal = "it has no peers"
        elif peers.transport.capabilities.etcd_peers:
            self._refusal = "etcd's peer protocol does not support that"
        self._files = RepairFiles.of(settings)
        self.clock, self.inbox = MonotonicClock(), self._files.make_inbox()
        self.repair = Repair(settings, self._files, self)

    async def open_node(self, damage: Damage | None) -> AsyncNode:
        """Open the member. Pass the damage that it was closed for, if any.

        Raises:
            CorruptionError: the data cannot be repaired; the message says what to do.
            RevstoreError: see ``Opener.open``.
        """
        if damage is None and not self._opener.handles_earlier_damage():
            damage = self.repair.before_start()
        if damage is None:
            try:
                return await self._open_intact()
            except (CorruptionError, OutdatedError) as exc:
                damage = exc
        while not isinstance(damage, DivergedError):
            LOG.error("this member's data is damaged", error=f"{damage}")
            phase = Repairing(damage, self.repair.count)
            async with serve_while_repairing(self._listeners, phase, self._setup):
                # Damage that was known before the start has skipped the call above.
                await self._convert_backend()
                ids = await self._replace_files(damage)
                try:
                    node = await self._opener.open(ids and RejoinInfo(*ids))
                except (CorruptionError, OutdatedError) as exc:
                    damage = exc
                    continue
                node.replica.rebuild.clear_alarm()
                return node
        raise damage

    async def _open_intact(self) -> AsyncNode:
        opened: list[AsyncNode] = []
        phase = Starting(lambda: opened[0] if opened else None)
        async with serve_while_starting(self._listeners, phase, self._setup):
            await self._convert_backend()
            return await self._opener.open(on_opened=opened.append)

    async def _convert_backend(self) -> None:
        """Convert on a thread, so that the loop answers probes and signals."""
        if not self._settings.convert_backend:
            return
        from revstore_member.replica.startup.conversion import convert_backend

        canceled = threading.Event()
        try:
            await asyncio.to_thread(
                convert_backend, self._settings, self._plugins, canceled.is_set
            )
        finally:
            canceled.set()

    async def _replace_files(self, damage: Damage) -> tuple[int, int] | None:
        settings, repair = self._settings, self.repair
        consensus = self._plugins.find("consensus", settings.consensus.name)
        if not consensus.capabilities.external_log:
            refusal = self._refusal
            if not refusal and not consensus.capabilities.rebuild:
                refusal = f"consensus {consensus.name!r} does not support that"
            return await repair.run(damage, refusal or await self._find_original())
        from revstore_member.server.external.session import find_rebuild_obstacle

        repair.check_allowed(damage, self._refusal)
        obstacle = await find_rebuild_obstacle(settings, self._plugins)
        size = self._files.sizes().backend
        if obstacle := obstacle or repair.lack_of_room(size, keep_log=False):
            raise repair.give_up(damage, obstacle)
        repair.replace_all(size)
        return None

    async def _find_original(self) -> str:
        """Return a reason against a repair if this member is a copy with the same flags."""
        contacts = read_contacts(self._settings.data_dir)
        if contacts is None:
            return ""
        # Nothing of this process listens yet.
        statuses = await self.ask(self._settings.peer_urls)
        if any(status.member_id == contacts.member_id for status in statuses):
            return "another process serves its peer URL, so it runs on a copy"
        return ""

    # ----- Host

    unix_time, sleep = staticmethod(time.time), staticmethod(asyncio.sleep)

    @contextmanager
    def open_log(self) -> Iterator[Wal]:
        settings, log = self._settings, self._settings.wal
        if not has_data(settings.data_dir):
            raise CorruptionError("its manifest is missing")
        places = settings.data_dir, settings.wal_dir, settings.backend.name, log.name
        with closing(DataDir(*places)) as directory:
            path, options = directory.wal_path, dict(log.options)
            wal = self._plugins.make_wal(log.name, path, b"", False, options)
            with closing(wal):
                if wal.recovery().metadata:
                    yield wal
                    return
            directory.remove_new_log()
            raise CorruptionError("its files are missing")

    def open_backend(self) -> Backend:
        choice, path = self._settings.backend, self._files.backend_path
        options = dict(choice.options)
        return self._plugins.make_backend(choice.name, path, KEYSPACES, options)

    async def ask(self, urls: Collection[str]) -> list[PeerStatus]:
        return [*filter(None, await asyncio.gather(*map(self._ask, sorted(urls))))]

    async def _ask(self, url: str) -> PeerStatus | None:
        assert self._peers is not None
        transport, tls = self._peers.transport, self._peers.tls
        with suppress(TransportError):
            response = await transport.ask(url, STATUS_REQUEST, tls, ASK_TIMEOUT_S)
            return decode_peer_status(response)
        return None

    async def fetch(self, source: PeerStatus, copy: BackendCopy) -> None:
        assert self._peers is not None
        peers, peer, random = self._peers, source.member_id, SystemRandom()
        member_id, cluster_id = decode_metadata(copy.wal.recovery().metadata)
        urls = [url for m in source.members if m.id == peer for url in m.peer_urls]
        options = PeerOptions(
            cluster_id, member_id, tuple(peers.urls), random, tls=peers.tls
        )
        handler = _StandIn()
        links = await peers.transport.join(options, handler)
        try:
            links.set_peer(peer, urls)
            handler.calls = calls = PeerCalls(
                self.clock,
                lambda member, payload: links.send(member, Lane.CONTROL, payload),
                random.getrandbits(64),
            )
            responses: list[object] = [None]
            deadline = self.clock.now() + OFFER_TIMEOUT_S
            while not handler.stream.done():
                if self.clock.now() >= deadline:
                    raise TransportError(f"{responses[-1] or 'it sent nothing'}")
                if b"" not in responses:  # The links are not up in both directions.
                    calls.call(peer, COPY, b"", OFFER_TIMEOUT_S, responses.append)
                await asyncio.wait([handler.stream], timeout=RETRY_S)
            if error := await receive_snapshot(copy, handler.stream.result()):
                raise TransportError(error)
        finally:
            await links.close()


class _StandIn(PeerHandler):
    """Takes the member's place at its peer addresses, and ignores consensus."""

    def __init__(self) -> None:
        self.calls: PeerCalls | None = None
        self.stream: asyncio.Future[IncomingStream] = asyncio.Future()

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        if self.calls is not None and payload.startswith(CALL):
            self.calls.receive(sender, payload)

    def on_stream(self, stream: IncomingStream) -> None:
        if self.stream.done():
            stream.refuse("this member is already receiving a snapshot")
        else:
            self.stream.set_result(stream)
