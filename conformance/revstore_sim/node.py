"""A real replica running in a simulated process, with its own clock and disk.

The shell makes no decisions (``shell_interface``). All work goes through
``schedule``, which drops it if the process has exited and defers it while the process
is frozen. On thawing, the backlog runs at once and in order, and the clock has jumped.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from functools import partial
from pathlib import Path
from typing import TypeVar

from revstore.errors import (
    INSTALLING,
    ApiError,
    CorruptionError,
    DivergedError,
    OutdatedError,
)
from revstore.types import ConfState
from revstore_conformance.simulated_disk import PowerCut
from revstore_features.activity.monitor import Activity
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.identity.monitor import IdentityMonitor
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore_member.api.service import Services, build_table
from revstore_member.replica.cluster.ids import member_id
from revstore_member.replica.damage import repair
from revstore_member.replica.mode import Mode, server_mode
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.batching import Pump
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.bootstrap import (
    JoinInfo,
    MemberStorage,
    announce,
    is_announced,
    open_replica,
)
from revstore_net import deadlines
from revstore_sim.batches import DirectBatch
from revstore_sim.checkers import MemberChecker, MessageChecker, Observations
from revstore_sim.consensus import plugin_options
from revstore_sim.coroutines import drive
from revstore_sim.disk import (
    WAL_DIRECTORY,
    Disk,
    SimulatedPlugins,
    SimulatedWal,
)
from revstore_sim.messenger import SimulatedMessenger
from revstore_sim.network import Network
from revstore_sim.peers import SimulatedPeers
from revstore_sim.repairs import NodeFiles, RepairProcess
from revstore_sim.world import START_PREFIX, Loop

T = TypeVar("T")

EPOCH_S = 1_000_000_000.0
"""Unix time at the start of a run."""
ITERATION_S = 20e-6
"""Duration of a loop iteration in a server's mode, whose loop may poll for a while."""


class NoResponse(Enum):
    NOT_CONNECTED = "not connected"
    """The only case in which the member cannot have started the call."""
    DISCONNECTED = "disconnected"
    TIMED_OUT = "timed out"

    def __repr__(self) -> str:
        return "None"  # Transcripts do not distinguish the cases.


Reply = bytes | ApiError | NoResponse
OnReply = Callable[[Reply], None]


@dataclass
class NodeClock:
    """A member's clock, which may run fast or slow."""

    loop: Loop
    rate: float
    start: float

    def now(self) -> float:
        return self.start + self.loop.now * self.rate


class Node:
    """A member and its machine."""

    has_bad_backend = has_bad_log = False
    """True from the moment that a part is damaged until it is set aside."""
    has_old_log = knows_old_log = False
    """The bad log is an intact old copy; the member has had time to note that."""
    is_repairing = is_rebuilding = False
    """The process runs a ``Repair``; its new log has not durably caught up."""
    rebuilt_at = 0
    announced_at = 0
    """An index at which the member list shows that this member has started."""
    process: RepairProcess
    on_repaired: Callable[[Node, JoinInfo | None], None]
    machines: Sequence[Node] = ()
    """All nodes of the cluster."""
    is_copy = False
    """True if the peers' calls for its member ID go to another node."""
    can_rejoin = False
    identity: IdentityMonitor | None = None

    def __init__(
        self,
        network: Network,
        observations: Observations,
        number: int,
        urls: Mapping[str, tuple[str, ...]],
        joining: JoinInfo | None = None,
    ) -> None:
        """``urls`` is ``--initial-cluster``: the peer URLs by member name."""
        self.world = world = network.world
        self.number = number
        self.name = f"m{number}"
        self.url = f"http://{self.name}:2380"
        self.network = network
        self.observations = observations
        self.random = world.random(f"node {number}")
        skew = world.profile.clock_skew
        rate = 1 + self.random.uniform(-skew, skew)
        self.clock = NodeClock(world.loop, rate, self.random.uniform(0, 1000))
        self.disk = Disk(world.profile.segment_bytes, self._power_cut)
        self.joining = joining
        self.settings = self._settings(urls)
        self.generation = 0
        self.up = False
        self.frozen = False
        self.serving = False
        self.retired = False
        """True if the machine was shut down permanently."""
        self.slow_disk = False
        self.log_stalled_until = self.worker_stalled_until = 0.0
        """The times until which the log's thread and the worker thread hang."""
        self.lost_disk = False
        """True if the disk has been replaced by an empty one."""
        self.delayed_responses: list[PeerStatus] = []
        """What the next repair hears from its peers, although it is no longer true."""
        self.files = NodeFiles(self)
        self.knows_former_identity = False
        """True if a peer tells the restarted member its former identity."""
        self.starts = 0
        self.member_id = member_id((self.url,), self.settings.cluster_token)
        if joining is not None:
            self.member_id = joining.member_id
        self.replica: Replica
        self.table: Services
        self.wal: SimulatedWal
        self.peers: SimulatedPeers | None = None
        self.on_crash: Callable[[Node], None] = lambda node: None
        self._backlog: list[Callable[[], None]] = []
        self._batching: Pump | None = None
        self._mode = Mode(uses_steps=True)
        self._call_batch_s = 0.0
        if world.profile.batching:
            # Every other member stands for one whose transport cannot group calls.
            groups_calls = number % 2 == 1
            self._call_batch_s = world.profile.call_batch_s if groups_calls else 0.0
            may_block = self._call_batch_s > 0
            self._mode = server_mode(
                groups_calls=groups_calls, may_block=may_block, may_poll=False
            )
        self._arrived: dict[str, list[tuple[DirectCall, bytes]]] = {}
        """The calls for the next batch, by method."""
        self._pump_requested = False
        self._drain_requested = False
        self._thread_free_at = self._reported_until = 0.0
        self.connections: list[Callable[[], None]] = []
        """One callback per client connection, run when the process exits."""

    def _settings(self, urls: Mapping[str, tuple[str, ...]]) -> MemberSettings:
        profile = self.world.profile
        return MemberSettings(
            data_dir=Path("/"),
            name=self.name,
            backend=PluginChoice("memory"),
            consensus=PluginChoice(profile.consensus, plugin_options(profile)),
            peer_urls=(self.url,),
            client_urls=(f"http://{self.name}:2379",),
            initial_cluster=urls,
            heartbeat_s=profile.heartbeat_s,
            election_timeout_s=profile.election_timeout_s,
            snapshot_count=profile.snapshot_count,
            catchup_entries=profile.catchup_entries,
            compaction_batch_limit=profile.compaction_batch_limit,
            digest_check_s=profile.digest_check_s,
            scrub_interval_s=profile.scrub_interval_s,
            flush_interval_s=1.0,
            progress_notify_s=3.0,
        )

    @property
    def conf_state(self) -> ConfState:
        return self.replica.consensus.status().conf_state

    @property
    def damaged(self) -> bool:
        return self.has_bad_backend or self.has_bad_log or self.is_rebuilding

    @property
    def is_running(self) -> bool:
        return self.up or self.is_repairing

    def may_serve(self) -> bool:
        """See ``Component.may_serve``."""
        return self.identity is None or self.identity.may_serve()

    def respond(self, query: bytes) -> bytes:
        """Respond to a question at this node's URL."""
        assert self.peers is not None
        return self.peers.peering.on_question(query) if self.up else b""

    def on_query(self, payload: bytes) -> None:
        """Called with each question that this node asks."""

    def on_responses(self, responses: Mapping[str, bytes]) -> None:
        """Called with the responses to a question, by URL."""

    def make_checker(self) -> MessageChecker:
        return MemberChecker(self.observations, self.name, self.replica)

    def unix_time(self) -> float:
        return EPOCH_S + self.world.loop.now

    # ----- the process

    def start(self, joining: JoinInfo | None = None) -> None:
        """Open the member from its disk. Raises: StorageError."""
        world = self.world
        self.generation += 1
        self.starts += 1
        self._backlog.clear()
        self.connections.clear()
        self._arrived.clear()
        self._pump_requested = self._drain_requested = self.serving = False
        self._thread_free_at = self._reported_until = 0.0
        if world.profile.batching:
            self._batching = Pump(self, self._mode)
        self.replica = open_replica(
            self.settings,
            SimulatedPlugins(self.disk, self._request_drain),
            self,
            MemberStorage(
                Path("/backend"), WAL_DIRECTORY, self.process.inbox, self.files
            ),
            threaded=False,
            mode=self._mode,
            random=world.random(f"member {self.number} start {self.starts}"),
            unix_time=self.unix_time(),
            joining=joining or self.joining,
        )
        self.disk.is_set_aside = False
        if self.has_old_log:
            text = f"{self.name} may vote with a log that it knows to be outdated"
            world.fail("vote restrictions", text)
        if self.files.read_note(layout.SUSPECT) is not None:
            for _ in self.replica.scrubber.run_pass():
                pass
            self.files.write_note(layout.SUSPECT, None)
        if self._batching is not None:
            self._batching.attach(self.replica)
        assert isinstance(self.replica.wal, SimulatedWal)
        self.wal = self.replica.wal
        self.replica.attach(DigestCheck(self.replica, self.files))
        if world.profile.checks_identity:
            self.identity = self._make_identity_monitor()
            self.replica.attach(self.identity)
        self.replica.attach(Activity(self.replica))
        self.peers = SimulatedPeers(self)
        repair.connect_to_contacts(self.files, self.replica, self.peers.peering)
        self.table = build_table(self.replica)
        self.checker = self.make_checker()
        self.up = True
        if self.identity is not None:
            drive(self.identity.run(), lambda result: None)
        world.trace(self.name, f"{START_PREFIX} {self.summary()}")
        self.schedule(self._tick, self.random.random() * self.settings.heartbeat_s)
        self._start_serving()

    def _make_identity_monitor(self) -> IdentityMonitor:
        messenger = SimulatedMessenger(self.network, self.machines, self.clock, self)
        process = self.random.getrandbits(63)
        return IdentityMonitor(
            self.replica, self.files, messenger, process, can_rejoin=self.can_rejoin
        )

    def _start_serving(self) -> None:
        """Replay the log, start serving and announce the member, as a server does."""

        def on_read(error: ApiError | None) -> None:
            if error is None and self.may_serve():
                self.serving = True
                self._announce()
                self.replica.events.members_changed.add(self._save_contacts)
                self._save_contacts()
            elif not self.replica.stopped:
                self.schedule(self._start_serving, self.settings.heartbeat_s)

        if self.replica.rebuild.active:
            on_read(INSTALLING)
        else:
            self.replica.read(on_read)
        self.request_pump()

    def _announce(self) -> None:
        def on_result() -> None:
            if self.replica.stopped:
                return
            if self.replica.installing or not is_announced(self.replica):
                self.schedule(self._announce, self.settings.heartbeat_s)
            else:
                self.announced_at = self.announced_at or self.replica.applied

        if self.replica.installing:
            on_result()
        else:
            announce(self.replica, on_result)

    def _save_contacts(self) -> None:
        self.disk.notes[layout.CONTACTS] = repair.encode_contacts(self.replica)

    def end_process(self) -> None:
        """Exit; the supervisor will start a new process."""
        self._exit()
        self.disk.end_process()
        self.on_crash(self)

    def crash(self, power: bool) -> None:
        """Kill the process or, if ``power`` is True, cut the machine's power."""
        if not self.is_running:
            return
        self.world.trace(self.name, "loses power" if power else "is killed")
        self._exit()
        if power:
            self.disk.cut_power(self.random)
        else:
            self.disk.end_process()
        self.on_crash(self)

    def shut_down(self) -> None:
        if not self.retired:
            self.world.trace(self.name, "is shut down permanently")
            self._exit()
            self.retired = True

    def lose_disk(self) -> None:
        """Stop the machine and replace its disk with an empty one."""
        self.crash(power=True)
        self.world.trace(self.name, "has lost its disk")
        self.lost_disk = True
        self.disk = Disk(self.world.profile.segment_bytes, self._power_cut)
        self.observations.wiped.add(self.member_id)
        self.observations.votes.pop(self.name, None)

    def maybe_repair(self, error: Exception | None) -> bool:
        """Begin a repair if the error reports damage that was really injected."""
        is_expected = self.has_bad_backend or self.has_bad_log
        if not is_expected or not isinstance(error, CorruptionError | OutdatedError):
            return False
        if isinstance(error, DivergedError):
            return False
        was_serving = self.serving
        self._exit()
        self.disk.end_process()
        repair.note_damage(self.files, error, was_serving=was_serving)
        self.process.begin(error)
        return True

    def _exit(self) -> None:
        if self.is_repairing:
            self.world.counters["fault: crash during a repair"] += 1
        self.up = self.serving = self.frozen = self.is_repairing = False
        self.network.copying.pop(self.member_id, None)
        self._batching = None  # A late callback must not pump the closed replica.
        self.generation += 1
        if self.peers is not None:
            self.peers.stop()
        self._backlog.clear()
        while self.connections:
            self.network.client_hop(self.connections.pop(0))

    def _power_cut(self) -> None:
        """Handle a power failure during a disk operation."""
        self.world.trace(self.name, "loses power in the middle of a disk operation")
        self.world.counters["fault: power cut during a disk operation"] += 1
        self._exit()
        # Wait until the current call has returned; it has no further effects.
        self.world.loop.after(0.0, self._after_cut)

    def _after_cut(self) -> None:
        self.disk.cut_power(self.random)
        self.on_crash(self)

    def freeze(self, duration_s: float) -> None:
        def thaw(generation: int) -> None:
            if generation == self.generation:
                self.thaw()

        self.frozen = True
        self.world.trace(self.name, "freezes")
        self.world.loop.after(duration_s, thaw, self.generation)

    def thaw(self) -> None:
        if not self.frozen:
            return
        self.frozen = False
        self.world.trace(self.name, "thaws")
        backlog, self._backlog = self._backlog, []
        for action in backlog:
            self.schedule(action)

    def summary(self) -> str:
        if not self.up:
            return "shut down" if self.retired else "down"
        status = self.replica.consensus.status()
        return (
            f"id={self.member_id:x} term={status.term} role={status.role} "
            f"commit={status.commit} applied={status.applied} "
            f"last={status.last_index} revision={self.replica.store.revision}"
        )

    # ----- the shell

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run ``work`` in this process after ``delay_s`` by its own clock."""
        delay_s = max(
            delay_s / self.clock.rate, ITERATION_S if self._call_batch_s else 0
        )
        self.world.loop.after(delay_s, self._run, self.generation, work)

    def _run(self, generation: int, action: Callable[[], None]) -> None:
        if generation != self.generation:
            return
        if self.frozen:
            self._backlog.append(action)
        else:
            self.world.active_member = self.name
            try:
                action()
            except PowerCut:
                pass  # The process died during the call.

    def request_pump(self) -> None:
        if self._batching is not None:
            self._batching.request()
        elif not self._pump_requested:
            self._pump_requested = True
            self.schedule(self._pump)

    def wake(self) -> None:
        if self._batching is not None:
            self.schedule(self._batching.on_log_synced)
        else:
            self.request_pump()

    def _pump(self) -> None:
        self._pump_requested = False
        if self.up:
            self.replica.pump()

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """Run jobs one at a time. Results arrive later, so a crash can intervene."""
        loop, rate = self.world.loop, self.clock.rate
        start_s = max(self._thread_free_at, self.worker_stalled_until, loop.now)
        finish_s = start_s + self._disk_time()
        self._thread_free_at = finish_s
        generation = self.generation

        def run() -> None:
            result = _outcome(work)
            if generation == self.generation:
                # Results are reported in order, even if a frozen process delayed them.
                report_s = max(self._reported_until, loop.now + 0.2 * self._disk_time())
                self._reported_until = report_s
                self.schedule(lambda: done(result), (report_s - loop.now) * rate)

        self.schedule(run, (finish_s - loop.now) * rate)

    def run_in_reader(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """Run a job at a random time, in no order with the flushes."""

        def run() -> None:
            self.schedule(partial(done, _outcome(work)), 0.2 * self._disk_time())

        self.schedule(run, 0.2 * self._disk_time())

    def _disk_time(self) -> float:
        profile = self.world.profile
        mean = profile.slow_disk_sync_s if self.slow_disk else profile.sync_s
        return mean * (0.5 + self.random.expovariate(1.0))

    def _request_drain(self) -> None:
        if not self._drain_requested:
            self._drain_requested = True
            self.schedule(self._drain, self._disk_time())

    def _drain(self) -> None:
        if (stalled_s := self.log_stalled_until - self.world.loop.now) > 0:
            self.schedule(self._drain, stalled_s + self._disk_time())
            return
        self._drain_requested = False
        self.wal.drain()

    def _tick(self) -> None:
        replica = self.replica
        if self.disk.failed and not replica.stopped:
            replica.pump()
            busy = replica.flusher.running or replica.installing
            if not replica.stopped and not busy:
                text = f"{self.name} kept running after its disk failed"
                self.world.fail("stop after a disk failure", text)
        replica.tick()
        if not self.up:
            return  # The power failed while a single member synced on its loop.
        if replica.stopped:
            self._on_stopped()
            return
        if self.is_rebuilding:
            self._check_rebuild()
        self.schedule(self._tick, self.settings.heartbeat_s)

    def _check_rebuild(self) -> None:
        """Record the end of a rebuild, once a power failure cannot undo it."""
        replica = self.replica
        if not replica.rebuild.active:
            self.rebuilt_at = self.rebuilt_at or replica.applied
            if replica.store.durable_index >= self.rebuilt_at:
                self.is_rebuilding = False
                self.world.counters["members rebuilt"] += 1

    def _on_stopped(self) -> None:
        replica = self.replica
        if replica.removed:
            self.world.trace(self.name, "was removed and stopped")
            self.world.counters["members that stopped after removal"] += 1
            self._exit()
            self.retired = True
            return
        if self.lost_disk and isinstance(replica.failure, OutdatedError):
            self.world.counters["members that detected their data loss"] += 1
            self.shut_down()
            return
        if self.maybe_repair(replica.damage):
            return
        if not self.disk.failed:
            text = f"{self.name} stopped without a fault: {replica.failure!r}"
            self.world.fail("members stop only after faults", text)
        self.world.counters["members that stopped after a disk failure"] += 1
        self.crash(power=True)

    # ----- clients

    def call(self, path: str, request: bytes, timeout_s: float, done: OnReply) -> None:
        """Handle a unary call that has just arrived."""
        if not self.serving:
            self.network.client_hop(done, NoResponse.NOT_CONNECTED)
            return
        connection = partial(done, NoResponse.DISCONNECTED)
        self.connections.append(connection)

        def begin() -> None:
            if self._call_batch_s:
                call = DirectCall(on_done=respond)
                self._add_to_batch(path, call, request)
            else:
                call = invoke(self.table, path, request, on_done=respond)
            if call.outcome is None:
                # Like the transports, allow for drift in the client's clock.
                lifetime_s = deadlines.lifetime_s(timeout_s)
                self.schedule(lambda: call.fail(deadlines.EXPIRED), lifetime_s)

        def respond(call: DirectCall) -> None:
            assert call.outcome is not None
            if connection in self.connections:
                self.connections.remove(connection)
                if not self.network.drops_client_message():
                    self.network.client_hop(done, call.outcome)

        self.schedule(begin)

    def _add_to_batch(self, path: str, call: DirectCall, request: bytes) -> None:
        def serve() -> None:
            calls, requests = zip(*self._arrived.pop(path), strict=True)
            batch = DirectBatch(list(calls))
            if batch.serve(self.table[path], requests, try_batch=len(calls) > 1):
                self.world.counters["calls served in batches"] += len(calls)

        if path not in self._arrived:
            self.schedule(serve, self.random.random() * self._call_batch_s)
        self._arrived.setdefault(path, []).append((call, request))

    def open_stream(
        self, path: str, on_open: Callable[[DirectStream], None], queue_max: int
    ) -> None:
        self.schedule(
            lambda: on_open(open_stream(self.table, path, queue_messages_max=queue_max))
        )


def _outcome(work: Callable[[], T]) -> T | Exception:
    try:
        return work()
    except Exception as exc:
        return exc
