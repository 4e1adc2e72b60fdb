"""Runs a consensus plugin's calls to its external log on a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random, SystemRandom
from typing import TypeVar

from revstore.common import logs
from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore.interfaces.external_log import ExternalLog, LogHead
from revstore.plugin.external_logs import open_external_log
from revstore.plugin.manager import PluginManager
from revstore_member.layers.external import LayeredLog, OtherLayersError
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.external.cache import CACHE_MEMBER_ID, ExternalStart
from revstore_member.replica.external.origin import adopt, read_origin
from revstore_member.replica.peers.peering import Peering, PeerSettings
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.bootstrap import make_layers
from revstore_member.replica.startup.datadir import has_data
from revstore_member.replica.startup.start import JoinInfo
from revstore_member.server.background import start_task
from revstore_member.server.external.peering import OpenPeering
from revstore_member.server.external.transfers import Transfers, in_thread

LOG = logs.get(__name__)

T = TypeVar("T")

UNAVAILABLE = "the external log is unavailable"
WARNING_INTERVAL_S = 10.0
SLOWDOWN_CHECK_S = 5.0


class ExternalSession:
    """A member's ``LogAccess``. It holds no resources until ``join`` is called."""

    def __init__(self, open_log: Callable[[], LayeredLog], cluster_id: int) -> None:
        self.cluster_id = cluster_id
        self.joining = JoinInfo(CACHE_MEMBER_ID, cluster_id)
        self.start = ExternalStart(self, cluster_id)
        self._open_log = _expecting(open_log, cluster_id or None)
        self._log = self._open_log()
        self._loop = asyncio.get_running_loop()
        self._thread = ThreadPoolExecutor(1, "revstore-external-log")
        self._warned_at: float | None = None
        self._maintenance: list[asyncio.Task[None]] = []
        self._transfers: Transfers | None = None
        self._replica: Replica

    @classmethod
    async def open(
        cls,
        settings: MemberSettings,
        plugins: PluginManager,
        peers: PeerSettings | None,
    ) -> ExternalSession:
        """Wait for the log, creating the store if both it and the directory are new.

        Raises: ConfigError, FormatError, PluginError.
        """
        name = settings.consensus.name
        if peers is None or peers.transport.capabilities.etcd_peers:
            raise ConfigError(f"consensus {name!r} needs --peer-transport grpc or tcp")
        open_log = _log_opener(settings, plugins)
        is_used = has_data(settings.data_dir) or files.is_set_aside(settings.data_dir)
        may_create = not is_used and not settings.force_new_cluster
        is_returning = is_used and not settings.force_new_cluster
        expected = _cluster_of(settings.data_dir) if is_returning else None
        if may_create and settings.listener_flags:
            await _check_not_archived(settings, open_log)
        find = partial(_find, may_create)
        head = await _wait_for_log(settings, _expecting(open_log, expected), find)
        return cls(open_log, 0 if head is None else head.cluster_id)

    def is_forced(self, settings: MemberSettings) -> bool:
        """Return whether ``--force-new-cluster`` takes effect, by creating the store."""
        if settings.force_new_cluster and self.start.cluster_id:
            LOG.warn(
                "ignoring --force-new-cluster, because the store exists; remove the flag. "
                "To create a store from this member's data, name a new one"
            )
        return settings.force_new_cluster and not self.start.cluster_id

    async def join(
        self, replica: Replica, peers: PeerSettings, random: Random
    ) -> Peering:
        """Connect the replica to the log and to its peers. Call ``close`` later.

        Raises: see ``Peering.join``, ``Transfers.create_store`` and ``adopt``.
        """
        self._replica, self.cluster_id = replica, replica.cluster_id
        self._transfers = Transfers(replica, self._open_log)
        if not self.start.cluster_id:
            await self._transfers.create_store()
        settings, store = replica.settings, replica.store
        position = self.cluster_id, store.applied_index, store.applied_term
        work = partial(adopt, settings.data_dir, *position)
        await _wait_for_log(settings, self._open_log, work)
        peering = await OpenPeering.join(replica, peers, random)
        assert isinstance(peering, OpenPeering)
        tasks = peering.maintain(peers), self._report_slowdowns()
        self._maintenance = [start_task(replica, task) for task in tasks]
        return peering

    async def _report_slowdowns(self) -> None:
        reported: list[str] = []
        while True:
            await asyncio.sleep(SLOWDOWN_CHECK_S)
            if not self._replica.is_leader:
                continue
            try:
                work = self._log.slowdowns
                current = await self._loop.run_in_executor(self._thread, work)
            except RevstoreError:
                continue  # The next write reports any outage.
            for text in current:
                if text not in reported:
                    LOG.warn(text)
            reported = current

    async def close(self) -> None:
        """Abandon all calls and transfers."""
        self._log.close()
        for task in self._maintenance:
            task.cancel()
            await asyncio.wait([task])
        if self._transfers is not None:
            await self._transfers.close()
        await asyncio.to_thread(self._thread.shutdown)

    # ----- LogAccess

    def call(
        self, work: Callable[[ExternalLog], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``LogAccess``."""

        def run() -> None:
            result: T | Exception
            try:
                result = work(self._log)
            except Exception as exc:
                result = exc
            self._loop.call_soon_threadsafe(self._on_result, done, result)

        if not self._maintenance:
            # The store may not exist yet.
            self._loop.call_soon(done, Unavailable("the member is starting"))
        else:
            self._thread.submit(run)

    def _on_result(
        self, done: Callable[[T | Exception], None], result: T | Exception
    ) -> None:
        replica = self._replica
        if replica.stopped:
            return
        if isinstance(result, OtherLayersError):
            replica.fail(result)
            return
        if isinstance(result, Exception):
            now = replica.clock.now()
            if self._warned_at is None or now > self._warned_at + WARNING_INTERVAL_S:
                self._warned_at = now
                LOG.warn(UNAVAILABLE, reason=f"{result}")
        elif self._warned_at is not None:
            self._warned_at = None
            LOG.info("the external log is available again")
        try:
            done(result)
        except Exception as exc:
            replica.fail(exc)
        replica.shell.request_pump()

    def save_snapshot(self) -> None:
        """See ``LogAccess``."""
        assert self._transfers is not None
        self._transfers.save()

    def load_snapshot(self) -> None:
        """See ``LogAccess``."""
        assert self._transfers is not None
        self._transfers.load()


def _log_opener(
    settings: MemberSettings, plugins: PluginManager
) -> Callable[[], LayeredLog]:
    """Return a function that makes a client. Raises: ConfigError, PluginError."""
    name, options = settings.consensus.name, settings.consensus.options
    layers = make_layers(plugins, settings.layers)
    return lambda: LayeredLog(open_external_log(plugins, name, options), layers)


async def find_rebuild_obstacle(
    settings: MemberSettings, plugins: PluginManager
) -> str:
    """Return the reason why the log cannot replace a damaged directory, or "".

    Raises: see ``ExternalSession.open``.
    """
    open_log = _log_opener(settings, plugins)
    cluster_id = _cluster_of(settings.data_dir)
    open_own = _expecting(open_log, cluster_id)
    head = await _wait_for_log(settings, open_own, LayeredLog.readable_head)
    if head is None or cluster_id not in (0, head.cluster_id):
        return "its store does not exist in the external log"
    return "the external log has lost entries" if head.lost else ""


def _cluster_of(data_dir: Path) -> int:
    """Return a directory's cluster ID without opening it, or 0 if that is unknown."""
    notes = read_origin(data_dir) or files.read_contacts(data_dir)
    return 0 if notes is None else notes.cluster_id


def _expecting(
    open_log: Callable[[], LayeredLog], cluster_id: int | None
) -> Callable[[], LayeredLog]:
    def open_expected() -> LayeredLog:
        log = open_log()
        if cluster_id is not None:
            log.expect(cluster_id)
        return log

    return open_expected


async def _wait_for_log(
    settings: MemberSettings,
    open_log: Callable[[], LayeredLog],
    work: Callable[[LayeredLog], T],
) -> T:
    """Run ``work`` on a connection of its own, retrying until the log is available."""
    with closing(open_log()) as log:
        while True:
            try:
                return await in_thread(log, partial(work, log))
            except Unavailable as exc:
                LOG.warn(f"{UNAVAILABLE}; waiting for it", reason=f"{exc}")
                await asyncio.sleep(settings.election_timeout_s)


async def _check_not_archived(
    settings: MemberSettings, open_log: Callable[[], LayeredLog]
) -> None:
    """Refuse to create an empty store in place of one that the log has lost."""
    from revstore_member.server.empty_start import RESTORE_EXTERNAL_LOG, check_new_store

    async def exists() -> bool:
        head = await _wait_for_log(settings, open_log, lambda log: log.head())
        return head is not None

    await check_new_store(settings, exists, RESTORE_EXTERNAL_LOG)


def _find(may_create: bool, log: LayeredLog) -> LogHead | None:
    head = log.readable_head()
    if head is None and may_create:
        if log.create(SystemRandom().randrange(1, 1 << 64)):
            LOG.info("created a new store in the external log")
        head = log.head()
    for warning in log.warnings():
        LOG.warn(warning)
    return head
