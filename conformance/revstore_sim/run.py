"""One simulation run: a fault phase, a recovery phase, and the final checks."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec

from revstore_sim import final_checks
from revstore_sim.clients import KvClient
from revstore_sim.cluster import SimCluster
from revstore_sim.copies import Copies
from revstore_sim.damage import Damages, has_damage
from revstore_sim.faults import DiskLosses, Faults
from revstore_sim.forcing import ForcedRecovery
from revstore_sim.lease_client import LeaseClient
from revstore_sim.operators import Operators
from revstore_sim.pod_events import PodEvents
from revstore_sim.pods import PodCluster
from revstore_sim.profile import STANDARD, Profile
from revstore_sim.stalls import LeaseHolder, Stalls
from revstore_sim.watch_client import WatchClient
from revstore_sim.world import STALE_CODE_ERRORS, World

WARM_UP_S = 3.0


class Outcome(msgspec.Struct, frozen=True):
    seed: int
    checker: str = ""
    """Name of the checker that found a violation; empty if there is none."""
    message: str = ""
    counters: dict[str, int] = {}

    @property
    def ok(self) -> bool:
        return not self.checker


class Run:
    """A cluster with its clients and faults."""

    def __init__(
        self,
        seed: int,
        profile: Profile = STANDARD,
        write_line: Callable[[str], None] | None = None,
    ) -> None:
        self.world = World(seed, profile.for_seed(seed), write_line)
        kind = PodCluster if profile.pod_every_s else SimCluster
        self.cluster = cluster = kind(self.world)
        self.faults = Faults(cluster, "faults")
        self.damages = Damages(cluster, "damage")
        self.clients = [KvClient(cluster, n + 1) for n in range(profile.kv_clients)]
        self.lease_clients = [
            LeaseClient(cluster, n + 1) for n in range(profile.lease_clients)
        ]
        self.watchers = [
            WatchClient(cluster, n + 1) for n in range(profile.watch_clients)
        ]

    def run(self) -> Outcome:
        """Run all phases. A violation is returned in the outcome, not raised."""
        world = self.world
        with redirect_logs(world):
            try:
                if world.profile.forces:
                    ForcedRecovery(world).run()
                else:
                    self._fault_phase()
                    self._recovery_phase()
                    self._final_checks()
                    self._wait_for_digests()
            except Exception as exc:
                world.report_exception(exc)
        counters = +world.counters
        counters["simulated seconds"] = round(world.loop.now)
        counters["steps"] = world.loop.steps
        if (violation := world.violation) is None:
            return Outcome(world.seed, counters=counters)
        return Outcome(world.seed, violation.checker, violation.message, counters)

    def _fault_phase(self) -> None:
        profile, world = self.world.profile, self.world
        self.cluster.start()
        for client in self.clients + self.lease_clients + self.watchers:
            client.start()
        LeaseHolder(self.cluster).start()
        world.run_for(WARM_UP_S)
        self.faults.start()
        Operators(self.cluster).start()
        DiskLosses(self.cluster, "losses").start()
        if isinstance(self.cluster, PodCluster):
            PodEvents(self.cluster).start()
        Copies(self.cluster).start()
        self.damages.start()
        Stalls(self.cluster).start()
        world.run_for(profile.fault_phase_s - WARM_UP_S)
        while (
            world.loop.now < profile.fault_phase_max_s
            and world.counters["operations completed"] < profile.operations_min
        ):
            world.run_for(1.0)

    def _recovery_phase(self) -> None:
        """Check that all clients can write and all members converge."""
        world, loop = self.world, self.world.loop
        world.trace("sim", "the faults end")
        self.faults.heal()
        start = loop.now
        deadline = start + world.profile.recovery_timeout_s
        world.run_for(2.0)
        for client in self.clients:
            client.final_write()
        world.run_for(deadline - loop.now, until=lambda: not self._blocked_clients())
        self.damages.leave_dormant_damage()
        while loop.now < deadline:
            world.run_for(0.5)
            if not self._recovery_problem():
                world.counters["seconds to recover"] += round(loop.now - start)
                return
        lines = [f"{self._recovery_problem()} at {deadline:.0f}"]
        lines += [f"  {node.name}: {node.summary()}" for node in self.cluster.nodes]
        world.fail("recovery after faults", "\n".join(lines))

    def _wait_for_digests(self) -> None:
        """Let the members compare digests, if the faults have cut every round short."""
        world = self.world

        def have_compared() -> bool:
            return world.counters["checked: digests compared"] > 0

        if not have_compared() and len(self.cluster.members() or ()) > 1:
            world.run_for(world.profile.recovery_timeout_s, until=have_compared)

    def _blocked_clients(self) -> list[str]:
        return [client.name for client in self.clients if not client.final_write_done]

    def _recovery_problem(self) -> str:
        """Return the reason the cluster has not recovered, or "" if it has."""
        if blocked := self._blocked_clients():
            return f"clients {blocked} cannot write"
        if (members := self.cluster.members()) is None:
            return "no leader"
        for node in members:
            if not node.serving and not (node.up and node.replica.is_learner):
                return f"{node.name} is not serving"
            if node.has_bad_backend and has_damage(node):
                return f"{node.name} still has a damaged backend"
        if len({node.replica.applied for node in members}) > 1:
            return "members have different applied indexes"
        revision = self.cluster.observations.journal.current_revision
        if lagging := [w.name for w in self.watchers if w.outstanding(revision)]:
            return f"watchers {lagging} are missing events"
        if leases := [id for client in self.lease_clients for id in client.unexpired()]:
            return f"leases {leases} have not expired"
        return self.cluster.membership_problem()

    def _final_checks(self) -> None:
        world, journal = self.world, self.cluster.observations.journal
        members = self.cluster.members() or []
        operations = [op for client in self.clients for op in client.history]
        final_checks.check_members_agree(world, members)
        final_checks.check_acknowledged_writes(world, journal, operations)
        final_checks.check_final_values(world, journal, members)
        final_checks.check_revisions(world, journal, operations)
        final_checks.check_linearizability(world, operations)
        final_checks.check_applied_at_most_once(world, journal)
        for client in self.lease_clients:
            client.check()


class _TranscriptHandler(logging.Handler):
    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world

    def emit(self, record: logging.LogRecord) -> None:
        fields = getattr(record, "fields", {})
        fields_text = " ".join(f"{key}={value}" for key, value in fields.items())
        text = f"logs {record.levelname}: {record.getMessage()} {fields_text}"
        self._world.trace(self._world.active_member, text)
        # A member survives a bug in a handler or a callback, and only logs it. Its peer
        # gets an error response, which another checker would take for the fault.
        error = record.exc_info[1] if record.exc_info else None
        if isinstance(error, STALE_CODE_ERRORS):
            self._world.report_exception(error)


@contextmanager
def redirect_logs(world: World) -> Iterator[None]:
    """Redirect the members' log records to the transcript, and check them for bugs."""
    logger = logging.getLogger("revstore")
    level, propagate, handlers = logger.level, logger.propagate, logger.handlers
    logger.setLevel(logging.DEBUG if world.tracing else logging.ERROR)
    logger.propagate, logger.handlers = False, [_TranscriptHandler(world)]
    try:
        yield
    finally:
        logger.setLevel(level)
        logger.propagate, logger.handlers = propagate, handlers
