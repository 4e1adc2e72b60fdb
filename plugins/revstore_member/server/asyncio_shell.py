"""The server shell: runs a replica on an asyncio event loop.

It schedules the replica's callbacks, runs one thread for flushes and one for long
reads, and calls ``tick``.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from random import Random
from typing import TYPE_CHECKING, TypeVar

from msgspec.structs import replace

from revstore.common import gil, logs
from revstore.common.clock import MonotonicClock
from revstore.common.histogram import NETWORK_BOUNDS_S, Histogram
from revstore.errors import (
    INSTALLING,
    ApiError,
    ClosedError,
    ConfigError,
    CorruptionError,
    DivergedError,
    RevstoreError,
    StorageError,
    Unavailable,
)
from revstore.plugin.manager import PluginManager
from revstore_member.replica.cluster.announcement import announce, is_announced
from revstore_member.replica.damage.notes import (
    connect_to_contacts,
    encode_contacts,
    note_damage,
    try_note,
)
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.mode import Mode
from revstore_member.replica.peers.peering import Peering, PeerSettings
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.batching import Pump
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.datadir import has_data
from revstore_member.replica.startup.member import OpenMember, close_member, open_member
from revstore_member.replica.startup.neighbors import check_no_store_nearby
from revstore_member.replica.startup.start import JoinInfo, Start
from revstore_member.server.apply_rules import RulesMonitor
from revstore_member.server.background import start_task
from revstore_member.server.consent_repeats import repeat_consent
from revstore_member.server.etcd import peering_class
from revstore_member.server.messenger import PeerMessenger
from revstore_member.server.old_releases import ReleaseCheck, serve_program

if TYPE_CHECKING:
    from revstore_member.server.external.session import ExternalSession

LOG = logs.get(__name__)

T = TypeVar("T")

DRAIN_TIMEOUTS = 1
"""How many election timeouts a cluster member waits for pending requests at shutdown.
Some requests never complete, for example if the leader was killed."""
HANDOVER_ATTEMPTS = 2
LINGER_HEARTBEATS = 2
"""How long a former leader stays to pass on requests that were already sent to it."""
POLL_S = 0.005


class RemovedError(Unavailable):
    """The member was removed from the cluster before it could serve."""


class AsyncNode:
    """A member that runs on an event loop; see ``Opener``."""

    def __init__(
        self,
        settings: MemberSettings,
        plugins: PluginManager,
        peers: PeerSettings | None,
        mode: Mode,
        random: Random,
    ) -> None:
        """``peers`` is None if the consensus is for a single member."""
        self._loop = asyncio.get_running_loop()
        self._settings = settings
        self._plugins = plugins
        self._peers = peers
        self._mode = mode
        self._random = random
        self.clock = MonotonicClock()
        self._worker = ThreadPoolExecutor(
            1, thread_name_prefix="revstore-flush", initializer=gil.use_long_pauses
        )
        self._reader = ThreadPoolExecutor(
            1, thread_name_prefix="revstore-read", initializer=gil.use_long_pauses
        )
        self._thread_calls = 0
        self._thread_idle = asyncio.Event()
        self._thread_idle.set()
        self.pump = Pump(self, mode)
        self._woken = False
        self._member: OpenMember | None = None
        self._ticker: asyncio.TimerHandle | None = None
        self.loop_delays = Histogram(NETWORK_BOUNDS_S)
        """Event loop lag, sampled at each heartbeat."""
        self._has_started = self._closed = False
        self._files = RepairFiles.of(settings)
        self._had_data = has_data(settings.data_dir)
        self._failed_successors: list[int] = []
        self.replica: Replica
        """The member's replica; set by ``open_data``."""
        self.peering: Peering | None = None
        """The links to other members, or None without ``peers``."""
        self._external: ExternalSession | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._releases: ReleaseCheck | None = None
        self._joining: JoinInfo | None = None
        self._is_chosen = False
        """True if the operator has forced this very start."""

    async def open_data(
        self, joining: JoinInfo | None, *, is_force_chosen: bool
    ) -> None:
        """Open the member's directory; see ``Opening`` for the arguments.

        If that succeeds, call ``start`` next, and ``close`` in any case.

        Raises: see ``open_member``.
        """
        try:
            await self._open(joining, is_force_chosen=is_force_chosen)
        except BaseException:
            self._worker.shutdown()
            raise

    async def _open(self, joining: JoinInfo | None, *, is_force_chosen: bool) -> None:
        settings, plugins = self._settings, self._plugins
        consensus = plugins.find("consensus", settings.consensus.name)
        if consensus.capabilities.external_log:
            from revstore_member.server.external.session import ExternalSession

            external = await ExternalSession.open(settings, plugins, self._peers)
            self._external, joining = external, external.joining
        if joining is None:
            joining = await _join_or_check_start(
                settings, self._peers, has_external_log=self._external is not None
            )
        self._joining = joining
        if self._external is not None:
            is_forced = self._external.is_forced(settings)
            settings = replace(settings, force_new_cluster=is_forced)
        self._is_chosen = settings.force_new_cluster and is_force_chosen
        start = Start(
            random=self._random,
            unix_time=time.time(),
            joining=joining,
            is_force_chosen=self._is_chosen,
            external=None if self._external is None else self._external.start,
        )
        opening = partial(
            open_member, settings, plugins, self, threaded=True, mode=self._mode
        )
        self._member = await _open_in_thread(opening, start)
        self.replica = self._member.replica
        self.pump.attach(self.replica)
        # Closing takes a while, and a kill must not lift a restriction on voting.
        self.replica.events.failed.add(self._note_damage)

    async def start(self) -> None:
        """Connect to the peers, and wait until the member is ready to serve requests."""
        replica = self.replica
        if replica.settings.listener_flags:  # Most servers never need these modules.
            from revstore_member.backup.feed import start_listeners

            post = self._loop.call_soon_threadsafe
            start_listeners(replica, is_forced=self._is_chosen, post=post)
        if self._files.read_note(layout.SUSPECT) is not None:
            await self._verify()
        if self._peers is not None:
            self.peering = await self._join(self._peers)
            connect_to_contacts(self._files, replica, self.peering)
            self._call_first(self.peering)
        for component in replica.components:
            self._run_until_closed(component.run())
        self._tick()
        await self._wait_until_ready()
        if self._releases is not None:
            await self._releases.check_before_serving()
        # As in etcd, a new member skips this: all its data has just come from a peer.
        if replica.settings.initial_corrupt_check and self._had_data:
            await self._check_corruption()
        for component in replica.components:
            await component.before_serving()
        monitor = RulesMonitor(replica, self._releases)
        await self._announce(monitor)
        self._run_until_closed(monitor.run())
        if replica.consent.is_given:
            self._run_until_closed(repeat_consent(replica))
        replica.events.members_changed.add(self._save_contacts)
        self._save_contacts()
        self._has_started = True

    async def _join(self, peers: PeerSettings) -> Peering:
        """Listen for peers, and begin to check their releases."""
        replica, random = self.replica, self._random
        messenger = PeerMessenger(peers, replica.settings.election_timeout_s)
        serve_program(replica)
        self._releases = ReleaseCheck(replica, messenger)
        replica.attach(self._releases)
        if self._external is not None:
            return await self._external.join(replica, peers, random)
        return await peering_class(peers.transport).join(replica, peers, random)

    def _call_first(self, peering: Peering) -> None:
        """Connect a new member to its peers, whom its own empty list does not name.

        Otherwise it waits for the leader's next attempt, and then for its announcement.
        """
        if self._joining is not None:
            for member, urls in self._joining.peers:
                peering.on_introduced(member, urls)

    def _run_until_closed(self, work: Coroutine[None, None, None]) -> None:
        """Start a task, which ``close`` cancels. Its failure stops the member."""
        self._tasks.append(start_task(self.replica, work))

    async def _verify(self) -> None:
        """Scrub all data at full speed. Raises: StorageError."""
        LOG.warn("damage was found earlier; verifying all data")
        try:
            for _ in self.replica.scrubber.run_pass():
                await asyncio.sleep(0)
        except StorageError as exc:
            self.replica.fail(exc)
            raise
        try_note(self._files, layout.SUSPECT, None)

    def _save_contacts(self) -> None:
        replica, files = self.replica, self._files
        had_peers = not replica.is_only_member or replica.settings.force_new_cluster
        if had_peers or files.read_note(layout.CONTACTS) is not None:
            note = encode_contacts(replica)
            save = partial(try_note, files, layout.CONTACTS, note)
            self.run_in_thread(save, lambda result: None)

    async def _wait_until_ready(self) -> None:
        """Wait until the log is replayed and reads can be served."""
        while True:
            self.request_pump()
            is_rebuilding = self.replica.rebuild.active
            error = INSTALLING if is_rebuilding else await self._try_read()
            if self.peering is not None and self.peering.obstacle:
                raise ConfigError(self.peering.obstacle)
            if self._releases is not None:
                self._releases.check_while_starting()
            components = self.replica.components
            is_ready = error is None and all(each.may_serve() for each in components)
            if is_ready and self.replica.listeners.are_ready():
                return
            if self.replica.stopped:
                if isinstance(self.replica.failure, ConfigError):
                    raise self.replica.failure
                if is_rebuilding and self.replica.removed and not self.replica.failure:
                    raise RemovedError("the member was removed during its repair")
                raise Unavailable(f"the member stopped while starting: {error}")
            await asyncio.sleep(self.replica.settings.heartbeat_s)

    async def _try_read(self) -> ApiError | None:
        """Attempt a linearizable read; return its error, or None on success."""
        done: asyncio.Future[ApiError | None] = self._loop.create_future()

        def on_read(error: ApiError | None) -> None:
            if not done.done():
                done.set_result(error)

        self.replica.read(on_read)
        return await done

    async def _check_corruption(self) -> None:
        """Compare this member's data with the others' before it serves requests."""
        mismatch: asyncio.Future[str] = self._loop.create_future()
        self.replica.corruption.check_at_start(mismatch.set_result)
        while not mismatch.done():
            if self.replica.stopped:
                raise Unavailable("the member stopped while starting")
            await asyncio.wait([mismatch], timeout=self.replica.settings.heartbeat_s)
        if mismatch.result():
            # Unlike ``replica.fail``, this leaves no marker: the check is optional.
            raise DivergedError(mismatch.result())

    async def _announce(self, monitor: RulesMonitor) -> None:
        """Wait until the member list contains this member's name and client URLs.

        Clients use the member list to find other members.
        """
        while not self.replica.stopped:
            rules = await monitor.find_change()
            announced = asyncio.Event()
            announce(self.replica, announced.set, rules)
            await announced.wait()
            if is_announced(self.replica):
                return
            await asyncio.sleep(self.replica.settings.heartbeat_s)
        raise Unavailable("the member stopped while starting")

    # ----- shell

    def request_pump(self) -> None:
        """See ``Shell``."""
        self.pump.request()

    def wake(self) -> None:
        """See ``Shell``. Calls within one loop iteration are coalesced."""
        if not self._woken:
            self._woken = True
            try:
                self._loop.call_soon_threadsafe(self._on_wake)
            except RuntimeError:
                pass  # The loop is closed.

    def call_from_thread(self, work: Callable[[], None]) -> None:
        """See ``Shell``."""
        try:
            self._loop.call_soon_threadsafe(work)
        except RuntimeError:
            pass  # The loop is closed.

    def _on_wake(self) -> None:
        self._woken = False
        self.pump.on_log_synced()

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """See ``Shell``."""
        if delay_s:
            self._loop.call_later(delay_s, work)
        else:
            self._loop.call_soon(work)
            # The loop will not sleep while there are steps, but the log needs the GIL.
            if self._member is not None and not self.replica.log_appender.idle:
                gil.pause_if_due()

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``Shell``."""
        self._submit(self._worker, partial(_without_gc, work), done)

    def run_in_reader(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``Shell``."""
        self._submit(self._reader, work, done)

    def _submit(
        self,
        thread: ThreadPoolExecutor,
        work: Callable[[], T],
        done: Callable[[T | Exception], None],
    ) -> None:
        def on_result(result: T | Exception) -> None:
            self._thread_calls -= 1
            if not self._thread_calls:
                self._thread_idle.set()
            done(result)

        def on_done(future: Future[T]) -> None:
            error = future.exception()
            result = future.result() if error is None else error
            assert not isinstance(result, BaseException) or isinstance(
                result, Exception
            )
            try:
                self._loop.call_soon_threadsafe(partial(on_result, result))
            except RuntimeError:
                pass  # The loop is closed.

        self._thread_calls += 1
        self._thread_idle.clear()
        thread.submit(work).add_done_callback(on_done)

    def _tick(self) -> None:
        replica = self.replica
        if self._ticker is not None:
            self.loop_delays.observe(self._loop.time() - self._ticker.when())
        replica.tick()
        if not replica.stopped:
            interval = replica.settings.heartbeat_s
            self._ticker = self._loop.call_later(interval, self._tick)

    # ----- closing

    async def close(self) -> None:
        """Complete pending requests, make all data durable, and close.

        Raises:
            StorageError: the last flush or sync failed. Damage is not raised, but
                left in ``Replica.damage``.
        """
        if self._closed or self._member is None:
            return
        self._closed = True
        replica = self.replica
        if replica.leader:
            # Heartbeats continue, so Raft can resend lost messages.
            await self.hand_over()
            await self._wait_for_requests()
        if self._ticker is not None:
            self._ticker.cancel()
        replica.stop()
        for task in self._tasks:
            task.cancel()
        if self._external is not None:
            await self._external.close()
        if self.peering is not None:
            await self.peering.close()
        await self._thread_idle.wait()
        member = self._member
        try:
            await self._loop.run_in_executor(None, close_member, member)
        except CorruptionError as exc:
            replica.record_damage(exc)
        finally:
            self._worker.shutdown()
            self._reader.shutdown()
            self._note_damage()  # Closing may have found it.

    def _note_damage(self) -> None:
        if (damage := self.replica.damage) is not None:
            note_damage(self._files, damage, was_serving=self._has_started)

    async def _wait_for_requests(self) -> None:
        """Wait for pending requests, with a timeout if there are other members."""
        replica = self.replica
        idle = asyncio.Event()
        replica.when_idle(idle.set)
        self.request_pump()
        limit_s = DRAIN_TIMEOUTS * replica.settings.election_timeout_s
        try:
            async with asyncio.timeout(None if replica.is_only_member else limit_s):
                await idle.wait()
        except TimeoutError:
            LOG.warn("stopping with pending requests")

    async def hand_over(self) -> None:
        """Pass on leadership, so the cluster need not wait for an election timeout.

        The member goes on serving; requests wait until there is a new leader.
        """
        replica, settings = self.replica, self.replica.settings
        can_transfer = replica.consensus.capabilities.transfer_leader
        while can_transfer and len(self._failed_successors) < HANDOVER_ATTEMPTS:
            if replica.stopped or not replica.is_leader:
                return
            successors = replica.leadership.successors()
            untried = [s for s in successors if s not in self._failed_successors]
            if not untried:
                return
            replica.leadership.hand_over(untried[0])
            deadline = self.clock.now() + settings.election_timeout_s
            while replica.leader in (0, replica.member_id) and not replica.stopped:
                if self.clock.now() >= deadline:
                    LOG.warn("leadership was not transferred", to=f"{untried[0]:x}")
                    self._failed_successors.append(untried[0])
                    break
                await asyncio.sleep(POLL_S)
            if not replica.is_leader:
                await asyncio.sleep(LINGER_HEARTBEATS * settings.heartbeat_s)


async def _open_in_thread(
    opening: Callable[[Start], OpenMember], start: Start
) -> OpenMember:
    """Open a member while the loop goes on answering probes."""
    is_canceled = False

    def on_batch() -> None:
        if is_canceled:
            raise ClosedError("the conversion of the store was canceled")

    work = partial(opening, start._replace(on_batch=on_batch))
    opened = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await asyncio.shield(opened)
    except asyncio.CancelledError:
        # Only a conversion can be interrupted, so close what the thread opens.
        is_canceled = True
        with suppress(RevstoreError):
            await asyncio.to_thread(close_member, await opened)
        raise


def _without_gc(work: Callable[[], T]) -> T:
    """Run a worker task with the garbage collector paused.

    A flush allocates many short-lived tuples. They would trigger collections that free
    nothing but stall the loop for up to 30 ms each.
    """
    if not gc.isenabled():
        return work()
    gc.disable()
    try:
        return work()
    finally:
        gc.enable()


async def _join_or_check_start(
    settings: MemberSettings, peers: PeerSettings | None, *, has_external_log: bool
) -> JoinInfo | None:
    """Return the identity that a running cluster gives a member without data, if any.

    Raises: ConfigError if the member would otherwise start empty beside its data.
    """
    if peers is not None and _is_first_start(settings):
        from revstore_member.server.join import request_membership

        if (joining := await request_membership(settings, peers)) is not None:
            return joining
    if not has_external_log:
        check_no_store_nearby(settings)
    if settings.listener_flags:
        from revstore_member.server.empty_start import check_new_member

        await check_new_member(settings, peers)
    return None


def _is_first_start(settings: MemberSettings) -> bool:
    """Return whether this is the first start of a member with peers."""
    others = settings.initial_cluster.keys() - {settings.name}
    return not has_data(settings.data_dir) and (
        bool(others) or settings.initial_cluster_state == "existing"
    )
