"""A member: the real replica, with a shell on virtual time, a process and a disk.

Invariants:

1. The shell makes no decisions (``revstore.replica.shell``). Everything runs through
   ``_post``, which drops a function if the process has ended, and delays it while the
   process is frozen.
2. A frozen process notices nothing. When it resumes, everything that was due runs at
   once and in order, and its clock has advanced.
3. The work of a background thread happens at one time and is reported at a later one,
   so a crash can happen in between. Work items run one after the other.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import TypeVar

from revstore.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore.api.service import Services, build_table
from revstore.errors import ApiError, CorruptionError, OutdatedError
from revstore.replica.batching import Pump
from revstore.replica.ids import member_id
from revstore.replica.replica import Replica
from revstore.replica.settings import MemberSettings, PluginChoice
from revstore.replica.startup.bootstrap import (
    JoinInfo,
    MemberStorage,
    announce,
    open_replica,
)
from revstore_conformance.simulated_disk import PowerCut
from revstore_net import deadlines
from revstore_sim.checkers import Checkers, MemberView
from revstore_sim.disk import (
    WAL_DIRECTORY,
    Disk,
    SimulatedInbox,
    SimulatedPlugins,
    SimulatedWal,
)
from revstore_sim.network import Network
from revstore_sim.peers import SimulatedPeers
from revstore_sim.world import STARTS, World

T = TypeVar("T")

EPOCH_S = 1_000_000_000.0
"""Unix time at the start of a run."""


class NodeClock:
    """The clock of a member, which can be fast or slow."""

    def __init__(self, world: World, rate: float, start: float) -> None:
        self._loop = world.loop
        self.rate = rate
        self._start = start

    def now(self) -> float:
        return self._start + self._loop.now * self.rate


class Node:
    """A member and its machine."""

    def __init__(
        self,
        world: World,
        network: Network,
        checkers: Checkers,
        number: int,
        urls: Mapping[str, tuple[str, ...]],
        joining: JoinInfo | None = None,
    ) -> None:
        """``urls``: peer URLs of the initial cluster, empty for later members."""
        self.world = world
        self.number = number
        self.name = f"m{number}"
        self.network = network
        self.checkers = checkers
        self.random = world.random(f"node {number}")
        skew = world.profile.clock_skew
        rate = 1 + self.random.uniform(-skew, skew)
        self.clock = NodeClock(world, rate, self.random.uniform(0, 1000))
        self.disk = Disk(world.profile.segment_bytes, self._power_cut)
        self.joining = joining
        self.settings = self._settings(urls)
        self.generation = 0
        self.up = False
        self.paused = False
        self.serving = False
        self.retired = False
        """True if the machine was shut down permanently."""
        self.retirement_scheduled = False
        """True if the member was removed, and its machine will be shut down."""
        self.slow_disk = False
        self.lost_disk = False
        """True if the disk has been replaced by an empty one."""
        self.knows_former_identity = False
        """True if a peer tells the restarted member its former identity."""
        self.starts = 0
        self.member_id = member_id((self.url,), self.settings.cluster_token)
        if joining is not None:
            self.member_id = joining.member_id
        self.view = MemberView(self.name)
        self.replica: Replica
        self.table: Services
        self.wal: SimulatedWal
        self.peers: SimulatedPeers | None = None
        self.on_crash: Callable[[Node], None] = lambda node: None
        self._backlog: list[Callable[[], None]] = []
        self._batching: Pump | None = None
        self._pump_requested = False
        self._drain_requested = False
        self._thread_free = self._reported_until = 0.0
        self._calls: dict[int, Callable[[], None]] = {}
        self._call_number = 0

    def _settings(self, urls: Mapping[str, tuple[str, ...]]) -> MemberSettings:
        profile = self.world.profile
        return MemberSettings(
            data_dir=Path("/"),
            name=self.name,
            backend=PluginChoice("memory"),
            consensus=PluginChoice(profile.consensus),
            peer_urls=(self.url,),
            client_urls=(f"http://{self.name}:2379",),
            initial_cluster=urls,
            heartbeat_s=profile.heartbeat_s,
            election_timeout_s=profile.election_timeout_s,
            snapshot_count=profile.snapshot_count,
            catchup_entries=profile.catchup_entries,
            compaction_batch_limit=profile.compaction_batch_limit,
            progress_notify_s=3.0,
        )

    @property
    def url(self) -> str:
        """Peer URL of the member."""
        return f"http://{self.name}:2380"

    # ----- the process

    def start(self) -> None:
        """Start the process from its disk. Raises: StorageError."""
        world = self.world
        self.generation += 1
        self.starts += 1
        self._backlog.clear()
        self._calls.clear()
        self._pump_requested = self._drain_requested = self.serving = False
        self._thread_free = self._reported_until = 0.0
        if world.profile.batching:
            self._batching = Pump(self)
        self.replica = open_replica(
            self.settings,
            SimulatedPlugins(self.disk, self._request_drain),
            self,
            MemberStorage(Path("/backend"), WAL_DIRECTORY, SimulatedInbox(self.disk)),
            threaded=False,
            random=world.random(f"member {self.number} start {self.starts}"),
            unix_time=EPOCH_S + world.loop.now,
            joining=self.joining,
        )
        self.replica.applier.use_steps()
        if self._batching is not None:
            self._batching.replica = self.replica
            self._batching.delay.calls_arrive_singly = self.number % 2 == 0
            self.replica.log_appender.wakes = True
        assert isinstance(self.replica.wal, SimulatedWal)
        self.wal = self.replica.wal
        self.peers = SimulatedPeers(
            self, self.network, self.replica, self.checkers.durable_messages
        )
        self.table = build_table(self.replica)
        self.checkers.attach(self.view, self.replica)
        self.up = True
        world.trace(self.name, f"{STARTS} {self.summary()}")
        self._post(self.random.random() * self.settings.heartbeat_s, self._tick)
        self._start_serving()

    def _start_serving(self) -> None:
        """Replay the log, then serve and announce the member, like a server."""

        def on_read(error: ApiError | None) -> None:
            if error is None:
                self.serving = True
                announce(self.replica, lambda: None)
            elif not self.replica.stopped:
                self._post(self.settings.heartbeat_s, self._start_serving)

        self.replica.read(on_read)
        self.request_pump()

    def crash(self, power: bool) -> None:
        """End the process; if ``power`` is True, by a power failure of the machine."""
        if not self.up:
            return
        self.world.trace(self.name, "loses power" if power else "is killed")
        self._end()
        if power:
            self.disk.cut_power(self.random)
        else:
            self.disk.end_process()
        self.on_crash(self)

    def shut_down(self) -> None:
        """Shut the machine down permanently."""
        if not self.retired:
            self.world.trace(self.name, "is shut down permanently")
            self._end()
            self.retired = True

    def lose_disk(self) -> None:
        """Stop the machine, and replace its disk by an empty one."""
        self.crash(power=True)
        self.world.trace(self.name, "has lost its disk")
        self.lost_disk = True
        self.disk = Disk(self.world.profile.segment_bytes, self._power_cut)
        self.checkers.on_disk_loss(self.member_id, self.name)

    def _end(self) -> None:
        self.up = self.serving = self.paused = False
        self.generation += 1
        if self.peers is not None:
            self.peers.end()
        self._backlog.clear()
        calls, self._calls = self._calls, {}
        for on_broken in calls.values():
            self.world.loop.after(self.network.client_delay(), on_broken)

    def _power_cut(self) -> None:
        """Handle a power failure during a disk operation."""
        self.world.trace(self.name, "loses power in the middle of a disk operation")
        self.world.counters["fault: power cut during a disk operation"] += 1
        self._end()
        # Wait until the current call has returned; it has no further effects.
        self.world.loop.after(0.0, self._after_cut)

    def _after_cut(self) -> None:
        self.disk.cut_power(self.random)
        self.on_crash(self)

    def pause(self) -> None:
        self.paused = True
        self.world.trace(self.name, "freezes")

    def resume(self) -> None:
        if not self.paused:
            return
        self.paused = False
        self.world.trace(self.name, "thaws")
        backlog, self._backlog = self._backlog, []
        for action in backlog:
            self._post(0.0, action)

    def summary(self) -> str:
        """Return a short description for the transcript."""
        status = self.replica.consensus.status()
        return (
            f"id={self.member_id:x} term={status.term} role={status.role} "
            f"commit={status.commit} applied={status.applied} "
            f"last={status.last_index} revision={self.replica.store.revision}"
        )

    # ----- the shell

    def _post(self, delay_s: float, action: Callable[[], None]) -> None:
        """Run a function in this process, after ``delay_s`` of its own time."""
        run = partial(self._run, self.generation, action)
        self.world.loop.after(delay_s / self.clock.rate, run)

    def _run(self, generation: int, action: Callable[[], None]) -> None:
        if generation != self.generation:
            return
        if self.paused:
            self._backlog.append(action)
        else:
            self.world.active_member = self.name
            try:
                action()
            except PowerCut:
                pass  # The process ended during the call.

    def request_pump(self) -> None:
        if self._batching is not None:
            self._batching.request()
        elif not self._pump_requested:
            self._pump_requested = True
            self._post(0.0, self._pump)

    def wake(self) -> None:
        if self._batching is not None:
            self._post(0.0, self._batching.on_log_synced)
        else:
            self.request_pump()

    def _pump(self) -> None:
        self._pump_requested = False
        self.replica.pump()

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self._post(delay_s, work)

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        loop, rate = self.world.loop, self.clock.rate
        finish_s = max(self._thread_free, loop.now) + self._disk_time()
        self._thread_free = finish_s
        generation = self.generation

        def run() -> None:
            result: T | Exception
            try:
                result = work()
            except Exception as exc:
                result = exc
            if generation == self.generation:
                # Results are reported in order, even if a frozen process delayed them.
                report_s = max(self._reported_until, loop.now + 0.2 * self._disk_time())
                self._reported_until = report_s
                self._post((report_s - loop.now) * rate, lambda: done(result))

        self._post((finish_s - loop.now) * rate, run)

    def _disk_time(self) -> float:
        profile = self.world.profile
        mean = profile.slow_disk_sync_s if self.slow_disk else profile.sync_s
        return mean * (0.5 + self.random.expovariate(1.0))

    def _request_drain(self) -> None:
        if not self._drain_requested:
            self._drain_requested = True
            self._post(self._disk_time(), self._drain)

    def _drain(self) -> None:
        self._drain_requested = False
        self.wal.drain()

    def _tick(self) -> None:
        replica = self.replica
        if self.disk.failed and not replica.stopped:
            replica.pump()
            busy = replica.flusher.running or replica.installing
            if not replica.stopped and not busy:
                text = f"{self.name} continues after its disk has failed"
                raise self.world.violated("stop after a disk failure", text)
        replica.tick()
        if replica.stopped:
            self._on_stopped()
        else:
            self._post(self.settings.heartbeat_s, self._tick)

    def _on_stopped(self) -> None:
        replica = self.replica
        if replica.removed:
            self.world.trace(self.name, "was removed and stopped")
            self.world.counters["members that stopped after removal"] += 1
            self._end()
            self.retired = True
            return
        if self.lost_disk and isinstance(replica.failure, OutdatedError):
            self.world.counters["members that detected their data loss"] += 1
            self.shut_down()
            return
        if not self.disk.failed:
            text = f"{self.name} stopped without a fault: {replica.failure!r}"
            raise self.world.violated("members stop only after faults", text)
        self.world.counters["members that stopped after a disk failure"] += 1
        self.crash(power=True)

    def run_in_process(self, action: Callable[[], None]) -> None:
        """Run a function for a client or another member in this process."""
        self._post(0.0, action)

    # ----- clients

    def call(
        self,
        path: str,
        message: bytes,
        timeout_s: float,
        on_response: Callable[[bytes | ApiError], None],
        on_broken: Callable[[bool], None],
    ) -> None:
        """Handle a call; the response reaches the client after a delay.

        ``on_broken(may_have_started)`` is called if the connection breaks first.
        """
        if not self.up or not self.serving:
            self.world.loop.after(self.network.client_delay(), lambda: on_broken(False))
            return
        number = self._call_number = self._call_number + 1
        self._calls[number] = lambda: on_broken(True)
        begin = partial(self._begin, number, path, message, timeout_s, on_response)
        self._post(0.0, begin)

    def _begin(
        self,
        number: int,
        path: str,
        message: bytes,
        timeout_s: float,
        on_response: Callable[[bytes | ApiError], None],
    ) -> None:
        generation = self.generation

        def done(call: DirectCall) -> None:
            if generation != self.generation:
                return
            self._calls.pop(number, None)
            outcome = call.outcome
            assert outcome is not None
            if not self.network.client_loses():
                delay = self.network.client_delay()
                self.world.loop.after(delay, lambda: on_response(outcome))

        call = invoke(self.table, path, message, on_done=done)
        if call.outcome is None:
            # Like the transports, allow for the client's clock.
            lifetime_s = deadlines.lifetime_s(timeout_s)
            self._post(lifetime_s, lambda: call.fail(deadlines.EXPIRED))

    def open_stream(
        self, path: str, on_open: Callable[[DirectStream, int], None], queue_max: int
    ) -> None:
        """Open a streaming call; ``on_open`` is called in this process."""
        self._post(
            0.0,
            lambda: on_open(
                open_stream(self.table, path, queue_messages_max=queue_max),
                self.generation,
            ),
        )

    def connect(self, on_broken: Callable[[], None]) -> int:
        """Open a client's connection; ``broken`` is called when the process ends."""
        number = self._call_number = self._call_number + 1
        self._calls[number] = on_broken
        return number

    def disconnect(self, number: int) -> None:
        self._calls.pop(number, None)

    # ----- damage detection

    def check_damage_detection(self) -> None:
        """Open a copy of the WAL with one flipped bit.

        The damage must be detected, or be harmless. The WAL itself is unchanged.
        """
        files = self.disk.files
        if WAL_DIRECTORY.name not in files.listdir(Path("/")):
            return
        names = [name for name in files.listdir(WAL_DIRECTORY) if name.endswith(".wal")]
        if not names:
            return
        path = WAL_DIRECTORY / self.random.choice(sorted(names))
        content = files.content(path)
        written = len(content.rstrip(b"\0"))
        if written < 64:
            return
        expected = self._recovered()
        offset = self.random.randrange(written)
        damaged = bytearray(content)
        damaged[offset] ^= 1 << self.random.randrange(8)
        files.replace(path, bytes(damaged))
        try:
            recovered = self._recovered()
        except CorruptionError:
            self.world.counters["fault: WAL damage, detected"] += 1
        else:
            self.world.counters["fault: WAL damage, harmless"] += 1
            self.checkers.check_damage(
                self.name, expected, recovered, self.disk.in_tail(str(path), offset)
            )
        files.replace(path, content)

    def _recovered(self) -> tuple[int, int, int]:
        """Return (term, commit, last index) as recovered from a copy of the files."""
        copy = Disk(self.disk.segment_bytes, lambda: None)
        copy.files = self.disk.files.crashed(self.random, 1.0)
        wal = SimulatedWal(b"", copy, lambda: None)
        state = wal.recovery().hard_state
        recovered = state.term, state.commit, wal.recovery().last_index
        wal.close()
        return recovered
