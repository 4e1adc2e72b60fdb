"""Questions to a peer URL (peer transport contract, P-15), which need no link."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from revstore.interfaces.ports import Clock
from revstore_sim.coroutines import Resume, Suspension
from revstore_sim.machine import Machine
from revstore_sim.network import Network

ASK_TIMEOUT_S = 1.0
SLOW_QUERIES = 0.15
"""The share of queries that arrive at any time before the timeout."""


class SimulatedMessenger:
    """The ``Messenger`` of a machine, or of an operator's command if there is none."""

    def __init__(
        self,
        network: Network,
        machines: Sequence[Machine],
        clock: Clock,
        machine: Machine | None = None,
    ) -> None:
        self._network = network
        self._machines = machines
        self._machine = machine
        self._world = network.world
        self.clock = clock

    async def sleep(self, time_s: float) -> None:
        def begin(resume: Resume) -> None:
            if self._machine is None:
                self._world.loop.after(time_s, resume, None)
            else:
                self._machine.schedule(partial(resume, None), time_s)

        await Suspension(begin)

    async def ask(self, urls: Collection[str], query: bytes) -> dict[str, bytes]:
        network = self._network
        if self._machine is not None:
            self._machine.on_query(query)
        responses: dict[str, bytes] = {}
        for peer in self._machines:
            if peer.url in urls and not network.chance(self._world.profile.loss):
                delay_s = network.client_delay()
                if network.chance(SLOW_QUERIES):
                    delay_s = ASK_TIMEOUT_S * network.random.random()
                record = partial(responses.__setitem__, peer.url)
                self._world.loop.after(delay_s, self._deliver, peer, query, record)
        deadline = self.clock.now() + ASK_TIMEOUT_S
        while len(responses) < len(urls) and self.clock.now() < deadline:
            await self.sleep(ASK_TIMEOUT_S / 10)
        if self._machine is not None:
            self._machine.on_responses(responses)
        return dict(responses)

    def _deliver(
        self, peer: Machine, query: bytes, done: Callable[[bytes], None]
    ) -> None:
        is_cut = self._network.is_cut
        sender = self._machine.member_id if self._machine else 0

        def respond() -> None:
            response = peer.respond(query)
            if not is_cut((peer.member_id, sender)):
                done(response)

        if peer.is_running and not is_cut((sender, peer.member_id)):
            peer.schedule(respond)
