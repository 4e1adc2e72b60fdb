"""The simulated network, which delays, drops, duplicates and reorders opaque bytes.

Links are directional, so partitions can be one-way. Client connections preserve order;
between members it depends on the kind of link (see ``links``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from revstore.interfaces.peers import Lane
from revstore_member.replica.storage.snapshots import SnapshotReceiver
from revstore_sim.world import Ts, World

Route = tuple[int, int]
"""Sender and recipient."""


class Incoming(Protocol):
    """A connection, as its receiver sees it."""

    lane: Lane
    broken: bool

    def close(self) -> None: ...


@dataclass(eq=False)
class SnapshotTarget:
    """Receives snapshots for the lifetime of one process, or of one backend copy."""

    schedule: Callable[[Callable[[], None]], None]
    receiver: SnapshotReceiver


class Receiver(Protocol):
    """A process that receives payloads; a frozen process receives them later."""

    snapshots: SnapshotTarget

    def post(self, action: Callable[[], None]) -> None:
        """Run a function in the process, unless it exits first."""

    def admit(self, sender: int, connection: Incoming | None) -> bool:
        """Return True if a sender is accepted; otherwise send it a rejection."""

    def on_payload(self, sender: int, lane: Lane, payload: bytes) -> None: ...

    def on_rejected(self, member: int, reason: str) -> None: ...


class Network:
    def __init__(self, world: World) -> None:
        self.world = world
        self.random = world.random("network")
        self._cut: Counter[Route] = Counter()
        self._slow: Counter[Route] = Counter()
        self._framings: dict[Route, str] = {}
        self.receivers: dict[int, Receiver] = {}
        """The running process for each member."""
        self.copying: dict[int, SnapshotTarget] = {}
        """The members that are waiting for a peer's backend instead."""

    # Faults.

    def cut(self, routes: list[Route]) -> Callable[[], None]:
        """Break links; the returned function restores them."""
        return self._add_fault(self._cut, routes)

    def slow(self, routes: list[Route]) -> Callable[[], None]:
        """Slow links down; the returned function restores them."""
        return self._add_fault(self._slow, routes)

    def _add_fault(
        self, faults: Counter[Route], routes: list[Route]
    ) -> Callable[[], None]:
        def restore() -> None:
            nonlocal faults
            faults -= Counter(routes)

        faults.update(routes)
        return restore

    def heal(self) -> None:
        self._cut.clear()
        self._slow.clear()

    def is_cut(self, route: Route) -> bool:
        return route in self._cut

    def chance(self, probability: float) -> bool:
        """Return True with this probability; always False after the fault phase."""
        return self.world.faults_enabled and self.random.random() < probability

    def flip_bit(self, data: bytes) -> bytes:
        bit = self.random.randrange(8 * len(data))
        corrupted = bytearray(data)
        corrupted[bit // 8] ^= 1 << bit % 8
        return bytes(corrupted)

    def delay(self, route: Route) -> float:
        """Return the delay for the next transmission on a link."""
        world, random, profile = self.world, self.random, self.world.profile
        delay = profile.delay_s * (0.5 + random.expovariate(1.0))
        if route in self._slow:
            delay += profile.slow_link_delay_s * random.random()
        if self.chance(profile.reorder):
            world.counters["fault: message delayed"] += 1
            delay += profile.reorder_delay_s * random.random()
        return delay

    # Between members.

    def framing(self, route: Route) -> str:
        """Return the name of a route's framing, which stays the same for a whole run."""
        if route not in self._framings:
            random = self.world.random(f"framing {route[0]:x} {route[1]:x}")
            self._framings[route] = random.choice(self.world.profile.framings)
            self.world.counters[f"links with framing {self._framings[route]}"] += 1
        return self._framings[route]

    # Clients.

    def client_delay(self) -> float:
        return self.world.profile.delay_s * (0.5 + self.random.expovariate(1.0))

    def client_hop(self, action: Callable[[*Ts], None], *args: *Ts) -> None:
        """Run ``action`` once a message has traveled between a client and a member."""
        self.world.loop.after(self.client_delay(), action, *args)

    def drops_client_message(self) -> bool:
        lost = self.chance(self.world.profile.client_loss)
        if lost:
            self.world.counters["fault: client message lost"] += 1
        return lost
