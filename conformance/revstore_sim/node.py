"""A real replica on a simulated machine, started and served as a server does it.

The node is the replica's shell, and makes no decisions (``shell_interface``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum
from functools import partial
from pathlib import Path

from revstore.errors import (
    INSTALLING,
    ApiError,
    CorruptionError,
    DivergedError,
    OutdatedError,
)
from revstore.types import ConfState
from revstore_features.activity.monitor import Activity
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.identity.monitor import IdentityMonitor
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore_member.api.service import Services, build_table
from revstore_member.replica.cluster.announcement import announce, is_announced
from revstore_member.replica.cluster.ids import member_id
from revstore_member.replica.damage.notes import (
    connect_to_contacts,
    encode_contacts,
    note_damage,
)
from revstore_member.replica.mode import Mode, server_mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.batching import Pump
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.bootstrap import open_replica
from revstore_member.replica.startup.checks import MemberStorage
from revstore_member.replica.startup.start import JoinInfo, Start
from revstore_net import deadlines
from revstore_sim.batches import DirectBatch
from revstore_sim.checkers import MemberChecker, MessageChecker, Observations
from revstore_sim.consensus import plugin_options
from revstore_sim.coroutines import drive
from revstore_sim.disk import (
    WAL_DIRECTORY,
    SimulatedPlugins,
    SimulatedWal,
)
from revstore_sim.machine import Machine
from revstore_sim.messenger import SimulatedMessenger
from revstore_sim.network import Network
from revstore_sim.peers import SimulatedPeers
from revstore_sim.repairs import MachineFiles, RepairProcess
from revstore_sim.world import START_PREFIX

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


class Node(Machine):
    """A machine that runs a member."""

    announced_at = 0
    """An index at which the member list shows that this member has started."""
    process: RepairProcess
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
        super().__init__(network, observations, number)
        profile = self.world.profile
        self.joining = joining
        self.settings = self._settings(urls)
        self.serving = False
        self.files = MachineFiles(self)
        self.knows_former_identity = False
        """True if a peer tells the restarted member its former identity."""
        self.member_id = member_id((self.url,), self.settings.cluster_token)
        if joining is not None:
            self.member_id = joining.member_id
        self.replica: Replica
        self.table: Services
        self.peers: SimulatedPeers | None = None
        self.on_repaired: Callable[[JoinInfo | None], None] = self.start
        self._batching: Pump | None = None
        self._mode = Mode(uses_steps=True)
        self._call_batch_s = 0.0
        if profile.batching:
            # Every other member stands for one whose transport cannot group calls.
            groups_calls = number % 2 == 1
            self._call_batch_s = profile.call_batch_s if groups_calls else 0.0
            may_block = self._call_batch_s > 0
            self._iteration_s = ITERATION_S if may_block else 0.0
            self._mode = server_mode(
                groups_calls=groups_calls, may_block=may_block, may_poll=False
            )
        self._arrived: dict[str, list[tuple[DirectCall, bytes]]] = {}
        """The calls for the next batch, by method."""
        self._pump_requested = False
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

    def may_serve(self) -> bool:
        """See ``Component.may_serve``."""
        return self.identity is None or self.identity.may_serve()

    def respond(self, query: bytes) -> bytes:
        assert self.peers is not None
        return self.peers.peering.on_question(query) if self.up else b""

    def receive_call(self, sender: int, payload: bytes) -> None:
        self.replica.receive_call(sender, payload)

    def make_checker(self) -> MessageChecker:
        return MemberChecker(self.observations, self.name, self.replica)

    # ----- the process

    def new_process(self) -> None:
        """Begin a process, which may repair the member before it opens it."""
        self.process = RepairProcess(self, self.settings, self.files, self.on_repaired)

    def start(self, joining: JoinInfo | None = None) -> None:
        """Open the member from its disk. Raises: StorageError."""
        world = self.world
        self._start_generation()
        self.connections.clear()
        self._arrived.clear()
        self._pump_requested = self.serving = False
        if world.profile.batching:
            self._batching = Pump(self, self._mode)
        start = Start(
            random=world.random(f"member {self.number} start {self.starts}"),
            unix_time=self.unix_time(),
            joining=joining or self.joining,
        )
        self.replica = open_replica(
            self.settings,
            SimulatedPlugins(self.disk, self._request_drain),
            self,
            MemberStorage(
                Path("/backend"), WAL_DIRECTORY, self.process.inbox, self.files
            ),
            start,
            threaded=False,
            mode=self._mode,
        )
        if self.number % 2:
            # Members that park their deleted rows must agree with those that move them.
            self.replica.store.flushes.room.use(lambda: 0)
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
        self.peers = SimulatedPeers(
            self, self.replica, self.make_checker(), is_copy=self.is_copy
        )
        connect_to_contacts(self.files, self.replica, self.peers.peering)
        self.table = build_table(self.replica)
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
        self.disk.notes[layout.CONTACTS] = encode_contacts(self.replica)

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
        note_damage(self.files, error, was_serving=was_serving)
        self.process.begin(error)
        return True

    def _exit(self) -> None:
        super()._exit()
        self.serving = False
        self._batching = None  # A late callback must not pump the closed replica.
        if self.peers is not None:
            self.peers.stop()
        while self.connections:
            self.network.client_hop(self.connections.pop(0))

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
            if replica.store.flushes.durable_index >= self.rebuilt_at:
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
