"""Disk and network I/O for repairing a damaged member, while its replica is shut down.

A damaged member repairs itself with a peer's data. ``damage.repair`` has that procedure,
and does its I/O through the interface ``Host``, which this module implements.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from random import SystemRandom
from typing import TYPE_CHECKING

from revstore.common.clock import MonotonicClock
from revstore.errors import ApiError, CorruptionError, TransportError
from revstore.interfaces.backend import Backend
from revstore.interfaces.peers import IncomingStream, Lane, PeerHandler, PeerOptions
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage.backend_copy import BackendCopy
from revstore_member.replica.damage.rebuild_service import COPY
from revstore_member.replica.damage.repair_files import RepairFiles, find_manifest
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.peers.peer_status import (
    STATUS_REQUEST,
    PeerStatus,
    decode_peer_status,
)
from revstore_member.replica.peers.peering import CALL
from revstore_member.replica.peers.snapshot_streams import receive_snapshot
from revstore_member.replica.startup.bootstrap import (
    make_layers,
    open_backend,
    open_wal,
)
from revstore_member.replica.startup.datadir import DataDir, has_data
from revstore_member.replica.startup.manifest import check_layers
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.server.hookspecs import Setup
from revstore_member.state.apply.entries import decode_metadata

if TYPE_CHECKING:
    from revstore_member.layers.stack import Layers

ASK_TIMEOUT_S = 3.0
OFFER_TIMEOUT_S = 10.0
"""The wait for a requested snapshot to begin. The peer must first connect to us, and
flush its backend.
"""
RETRY_S = 0.2
AGREED = b""
"""A peer's positive response to ``COPY``, the call that requests its snapshot."""


class ServerHost:
    """See ``damage.repair.Host``."""

    def __init__(self, setup: Setup, files: RepairFiles) -> None:
        self._settings = setup.settings
        self._plugins = setup.plugins
        self._peers = setup.peers
        self._files = files
        self.clock = MonotonicClock()
        self._layers: Layers | None = None

    def load_layers(self) -> None:
        """Call this before each start or repair. Raises: ConfigError, PluginError.

        With the wrong key, a repair would replace the data and lock its owner out.
        """
        path = self._settings.data_dir
        self._layers = make_layers(self._plugins, self._settings.layers)
        # Without a manifest there is no way to know, and opening reports the cause.
        with suppress(CorruptionError, OSError):
            if manifest := find_manifest(path):
                check_layers(path, manifest, self._layers)

    @property
    def inbox(self) -> Inbox:
        return self._files.make_inbox(self._layers)

    def unix_time(self) -> float:
        return time.time()

    async def sleep(self, time_s: float) -> None:
        await asyncio.sleep(time_s)

    @contextmanager
    def open_log(self) -> Iterator[Wal]:
        """Lock the directory, and open its log. Raises: CorruptionError if it has none."""
        settings = self._settings
        log = settings.wal
        if not has_data(settings.data_dir):
            raise CorruptionError("its manifest is missing")
        names = settings.backend.name, log.name
        directory = DataDir(settings.data_dir, settings.wal_dir, *names, self._layers)
        with closing(directory):
            directory.record_layers()
            wal = open_wal(self._plugins, log, directory.wal_path, self._layers)
            with closing(wal):
                if wal.recovery().metadata:
                    yield wal
                    return
            # The metadata has the member's IDs, so a log without any is not the
            # member's. Its files were missing, and ``make_wal`` has just created an
            # empty log.
            directory.remove_new_log()
            raise CorruptionError("its files are missing")

    def open_backend(self) -> Backend:
        choice = self._settings.backend
        path = self._files.backend_path
        return open_backend(self._plugins, choice, path, self._layers)

    async def ask(self, urls: Collection[str]) -> list[PeerStatus]:
        """Return the status of each peer that responds in time."""
        statuses = await asyncio.gather(*map(self._ask, sorted(urls)))
        return [status for status in statuses if status is not None]

    async def _ask(self, url: str) -> PeerStatus | None:
        peers = self._peers
        assert peers is not None
        with suppress(TransportError):
            response = await peers.transport.ask(
                url, STATUS_REQUEST, peers.tls, ASK_TIMEOUT_S
            )
            return decode_peer_status(response)
        return None

    async def fetch(self, source: PeerStatus, copy: BackendCopy) -> None:
        """Receive a peer's snapshot, and pass it to ``copy``. Raises: TransportError.

        A peer sends data only to the URLs in its member list. So we stand in for the
        damaged member: we listen on its peer URLs and connect with its IDs, but take no
        part in consensus.
        """
        peers = self._peers
        assert peers is not None
        peer = source.member_id
        random = SystemRandom()
        member_id, cluster_id = decode_metadata(copy.wal.recovery().metadata)
        urls = [url for m in source.members if m.id == peer for url in m.peer_urls]
        options = PeerOptions(
            cluster_id, member_id, tuple(peers.urls), random, tls=peers.tls
        )
        handler = _SnapshotHandler()
        links = await peers.transport.join(options, handler)
        try:
            links.set_peer(peer, urls)
            handler.calls = PeerCalls(
                self.clock,
                lambda member, payload: links.send(member, Lane.CONTROL, payload),
                random.getrandbits(64),
            )
            await self._request_snapshot(peer, handler.calls, handler.stream)
            if error := await receive_snapshot(copy, handler.stream.result()):
                raise TransportError(error)
        finally:
            await links.close()

    async def _request_snapshot(
        self, peer: int, calls: PeerCalls, stream: asyncio.Future[IncomingStream]
    ) -> None:
        """Request a snapshot, and wait for its ``stream``. Raises: TransportError."""
        responses: list[bytes | ApiError] = []
        deadline = self.clock.now() + OFFER_TIMEOUT_S
        while not stream.done():
            if self.clock.now() >= deadline:
                if responses and isinstance(responses[-1], ApiError):
                    raise TransportError(f"{responses[-1]}")
                raise TransportError("it sent nothing")
            # The call fails until there are connections in both directions.
            if AGREED not in responses:
                calls.call(peer, COPY, b"", OFFER_TIMEOUT_S, responses.append)
            await asyncio.wait([stream], timeout=RETRY_S)


class _SnapshotHandler(PeerHandler):
    """Accepts the responses to calls and one snapshot, and ignores Raft messages."""

    def __init__(self) -> None:
        self.calls: PeerCalls | None = None
        """Set later: ``PeerCalls`` needs the links, which in turn need this handler."""
        self.stream: asyncio.Future[IncomingStream] = asyncio.Future()

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        if self.calls is not None and payload.startswith(CALL):
            self.calls.receive(sender, payload)

    def on_stream(self, stream: IncomingStream) -> None:
        if self.stream.done():
            stream.refuse("this member is already receiving a snapshot")
        else:
            self.stream.set_result(stream)
