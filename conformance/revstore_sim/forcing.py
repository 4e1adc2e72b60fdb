"""Forces one member into a new cluster, and checks what the others do about it.

The history forks, so the usual checks of one history do not apply.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from revstore.errors import DivergedError
from revstore.proto import rpc_pb2
from revstore_member.replica.damage import notes
from revstore_member.replica.damage.notes import note_damage
from revstore_sim.checkers import MessageChecker, Observations
from revstore_sim.network import Network
from revstore_sim.node import Node, Reply
from revstore_sim.world import World

PUT = "/etcdserverpb.KV/Put"
WRITE_S = 0.1
SETTLE_S = 15.0
"""Enough for an election, for a majority to count as lost, and for a few questions."""


class _Member(Node):
    """A node whose supervisor does not restart it."""

    has_left = False
    """It has stopped as a removed member, and would now give up its data."""
    must_know = False
    """The survivor has been within reach ever since this process started."""

    def make_checker(self) -> MessageChecker:
        return MessageChecker()

    def boot(self) -> None:
        if self.has_left or notes.find_restriction(self.files, self.settings.data_dir):
            return
        self.new_process()
        self.start()

    def _on_stopped(self) -> None:
        failure = self.replica.failure
        if isinstance(failure, DivergedError):
            note_damage(self.files, failure, was_serving=self.serving)
            self.world.counters["forcing: members that kept their data"] += 1
        elif failure is None:
            self.has_left = True
            self.world.counters["forcing: members that start over"] += 1
        else:
            self.world.fail("members stop only after faults", f"{failure!r}")
        self.end_process()


class ForcedRecovery:
    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.random("forcing")
        self._network = network = Network(world)
        size = self._random.choice(world.profile.sizes)
        urls = {f"m{n}": (f"http://m{n}:2380",) for n in range(1, size + 1)}
        observations = Observations(world)
        self._nodes = [_Member(network, observations, n + 1, urls) for n in range(size)]
        self._survivor, *self._others = self._random.sample(self._nodes, size)
        self._acknowledged: dict[bytes, _Member] = {}
        can_rejoin = self._random.random() < 0.5
        for node in self._nodes:
            node.machines, node.can_rejoin = self._nodes, can_rejoin
            world.names[node.member_id] = node.name

    def run(self) -> None:
        for node in self._nodes:
            node.boot()
        self._write()
        self._world.run_for(SETTLE_S * (0.5 + self._random.random()))
        if self._random.random() < 0.7:
            self._recover_from_disaster()
        else:
            self._force_by_mistake()

    # ----- the two stories

    def _recover_from_disaster(self) -> None:
        """A majority fails, and returns after the recovery, with or without a route."""
        world, random = self._world, self._random
        lost = self._others[
            : random.randint(len(self._nodes) // 2 + 1, len(self._others))
        ]
        for node in lost:
            node.crash(power=True)
        world.run_for(SETTLE_S)
        reconnect = self._maybe_isolate_survivor()
        self._force()
        for node in lost:
            world.run_for(3 * random.random())
            node.must_know = reconnect is None
            node.boot()
        world.run_for(SETTLE_S * random.random())
        self._restart_some(power=True)
        if reconnect is not None:
            reconnect()
        world.run_for(SETTLE_S)
        self._check_given_way()

    def _force_by_mistake(self) -> None:
        """The others keep their majority throughout, and restart later."""
        world = self._world
        reconnect = self._maybe_isolate_survivor()
        self._force()
        world.run_for(SETTLE_S * self._random.random())
        if reconnect is not None:
            if len(self._others) > 2:
                self._restart_in_turn()
            reconnect()
        if self._random.random() < 0.5:  # Its rejections arrive, but no response.
            world.run_for(self._random.random())
            self._survivor.crash(power=False)
            world.run_for(SETTLE_S)
            self._survivor.boot()
        world.run_for(SETTLE_S)
        self._restart_some(power=False)
        world.run_for(SETTLE_S)
        self._acknowledged.clear()
        world.run_for(SETTLE_S / 3)
        for node in self._nodes:
            if node not in self._acknowledged.values():
                world.fail("running majority", f"{node.name} takes no writes")
        world.counters["forcing: majorities that went on"] += 1

    # ----- steps

    def _maybe_isolate_survivor(self) -> Callable[[], None] | None:
        if self._random.random() < 0.5:
            return None
        routes = [(self._survivor.member_id, node.member_id) for node in self._others]
        return self._network.cut(routes + [(to, sender) for sender, to in routes])

    def _force(self) -> None:
        survivor, flags = self._survivor, self._survivor.settings
        survivor.crash(power=False)
        self._world.run_for(2 * self._random.random())
        self._world.trace(survivor.name, "is forced")
        survivor.settings = replace(flags, force_new_cluster=True)
        survivor.boot()
        survivor.settings = flags
        self._world.run_for(2.0)
        if self._random.random() < 0.5:
            survivor.crash(power=True)
            survivor.boot()
        # From now on, questions arrive at once, so "within reach" is certain.
        self._world.faults_enabled = False

    def _restart_some(self, *, power: bool) -> None:
        count = self._random.randint(0, len(self._others))
        for node in (restarted := self._random.sample(self._others, count)):
            node.crash(power)
        for node in restarted:
            node.boot()

    def _restart_in_turn(self) -> None:
        self._world.counters["forcing: rolling restarts"] += 1
        for node in self._others:
            node.crash(power=False)
            node.boot()
            self._world.run_for(SETTLE_S / 3)

    def _write(self) -> None:
        node = self._random.choice(self._nodes)
        key = b"%f" % self._world.loop.now
        request = rpc_pb2.PutRequest(key=key).SerializeToString()
        node.call(PUT, request, 2.0, partial(self._on_reply, node, key))
        self._world.loop.after(WRITE_S, self._write)

    # ----- checks

    def _on_reply(self, node: _Member, key: bytes, reply: Reply) -> None:
        if not isinstance(reply, bytes):
            return
        self._acknowledged[key] = node
        self._world.counters["operations completed"] += 1
        if node.must_know:
            text = f"{node.name} takes a write, although it can reach the survivor"
            self._world.fail("returning members", text)

    def _check_given_way(self) -> None:
        world = self._world
        if not self._survivor.serving:
            world.fail("returning members", "the survivor does not serve")
        for node in self._others:
            if node.up:
                world.fail("returning members", f"{node.name} still runs")
        for key, node in self._acknowledged.items():
            if self._survivor.replica.store.get(key) is None:
                world.counters["forcing: writes that the survivor lacks"] += 1
                if node.has_left:
                    text = f"{node.name} gives up the write {key!r}"
                    world.fail("acknowledged writes", text)
