"""A simulated machine: a clock, a disk, and one process at a time with its threads.

All work goes through ``schedule``, which drops it if the process has exited and defers
it while the process is frozen. On thawing, the backlog runs at once and in order, and
the clock has jumped.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from revstore_conformance.simulated_disk import PowerCut
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_sim.checkers import Observations
from revstore_sim.disk import Disk, SimulatedWal
from revstore_sim.network import Network
from revstore_sim.world import Loop

T = TypeVar("T")

EPOCH_S = 1_000_000_000.0
"""Unix time at the start of a run."""


@dataclass
class MachineClock:
    """A machine's clock, which may run fast or slow."""

    loop: Loop
    rate: float
    start: float

    def now(self) -> float:
        return self.start + self.loop.now * self.rate


class Machine(ABC):
    """Runs and loses processes. A subclass provides the program that they run."""

    has_bad_backend = has_bad_log = False
    """True from the moment that a part is damaged until it is set aside."""
    has_old_log = knows_old_log = False
    """The bad log is an intact old copy; the member has had time to note that."""
    is_repairing = is_rebuilding = False
    """The process runs a ``Repair``; its new log has not durably caught up."""
    rebuilt_at = 0
    member_id: int
    wal: SimulatedWal
    """The log that was opened last."""
    machines: Sequence[Machine] = ()
    """All machines of the cluster."""

    def __init__(
        self, network: Network, observations: Observations, number: int
    ) -> None:
        self.world = world = network.world
        self.number = number
        self.name = f"m{number}"
        self.url = f"http://{self.name}:2380"
        self.network = network
        self.observations = observations
        self.random = world.random(f"node {number}")
        skew = world.profile.clock_skew
        rate = 1 + self.random.uniform(-skew, skew)
        self.clock = MachineClock(world.loop, rate, self.random.uniform(0, 1000))
        self.disk = Disk(world.profile.segment_bytes, self._power_cut)
        self.generation = 0
        """Changes whenever a member starts or a process exits."""
        self.starts = 0
        self.up = False
        self.frozen = False
        self.retired = False
        """True if the machine was shut down permanently."""
        self.slow_disk = False
        self.log_stalled_until = self.worker_stalled_until = 0.0
        """The times until which the log's thread and the worker thread hang."""
        self.lost_disk = False
        """True if the disk has been replaced by an empty one."""
        self.delayed_responses: list[PeerStatus] = []
        """What the next repair hears from its peers, although it is no longer true."""
        self.on_crash: Callable[[], None] = lambda: None
        self._backlog: list[Callable[[], None]] = []
        self._iteration_s = 0.0
        """The least time between scheduling work and running it."""
        self._drain_requested = False
        self._thread_free_at = self._reported_until = 0.0

    @property
    def damaged(self) -> bool:
        return self.has_bad_backend or self.has_bad_log or self.is_rebuilding

    @property
    def is_running(self) -> bool:
        return self.up or self.is_repairing

    def unix_time(self) -> float:
        return EPOCH_S + self.world.loop.now

    # ----- traffic that needs no link

    @abstractmethod
    def respond(self, query: bytes) -> bytes:
        """Respond to a question at this machine's URL."""

    @abstractmethod
    def receive_call(self, sender: int, payload: bytes) -> None:
        """Handle a call from a member that is being repaired."""

    def on_query(self, payload: bytes) -> None:  # noqa: B027 - optional
        """Called with each question that this machine asks."""

    def on_responses(self, responses: Mapping[str, bytes]) -> None:  # noqa: B027 - optional
        """Called with the responses to a question, by URL."""

    # ----- the process

    def _start_generation(self) -> None:
        """Drop all scheduled work, and start with idle threads."""
        self.generation += 1
        self.starts += 1
        self._backlog.clear()
        self._drain_requested = False
        self._thread_free_at = self._reported_until = 0.0

    def end_process(self) -> None:
        """Exit; the supervisor will start a new process."""
        self._exit()
        self.disk.end_process()
        self.on_crash()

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
        self.on_crash()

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

    def _exit(self) -> None:
        if self.is_repairing:
            self.world.counters["fault: crash during a repair"] += 1
        self.up = self.frozen = self.is_repairing = False
        self.network.copying.pop(self.member_id, None)
        self.generation += 1
        self._backlog.clear()

    def _power_cut(self) -> None:
        """Handle a power failure during a disk operation."""
        self.world.trace(self.name, "loses power in the middle of a disk operation")
        self.world.counters["fault: power cut during a disk operation"] += 1
        self._exit()
        # Wait until the current call has returned; it has no further effects.
        self.world.loop.after(0.0, self._after_cut)

    def _after_cut(self) -> None:
        self.disk.cut_power(self.random)
        self.on_crash()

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

    # ----- the loop and the threads

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run ``work`` in this process after ``delay_s`` by its own clock."""
        delay_s = max(delay_s / self.clock.rate, self._iteration_s)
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

    def call_from_thread(self, work: Callable[[], None]) -> None:
        """Simulated threads run on the loop."""
        self.schedule(work)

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


def _outcome(work: Callable[[], T]) -> T | Exception:
    try:
        return work()
    except Exception as exc:
        return exc
