"""The simulated cluster, and the base class for everything that acts on it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TypeVar

from revstore.errors import StorageError
from revstore_conformance.simulated_disk import PowerCut
from revstore_member.replica.cluster import ids
from revstore_member.replica.damage.notes import find_known_damage
from revstore_member.replica.startup.start import JoinInfo
from revstore_sim.checkers import Observations
from revstore_sim.disk import check_corruption_detection
from revstore_sim.network import Network
from revstore_sim.node import Node, NoResponse, OnReply
from revstore_sim.world import World

T = TypeVar("T")


class SimCluster:
    def __init__(self, world: World) -> None:
        self.world = world
        self.network = Network(world)
        self.observations = Observations(world)
        self.nodes: list[Node] = []
        self.by_id: dict[int, Node] = {}
        self.cluster_id = 0
        self._random = world.random("restarts")

    def start(self) -> None:
        size = self.world.random("size").choice(self.world.profile.sizes)
        self.world.counters[f"clusters of {size}"] += 1
        urls = {f"m{n}": (f"http://m{n}:2380",) for n in range(1, size + 1)}
        for number in range(1, size + 1):
            self._add(Node(self.network, self.observations, number, urls))
        self.cluster_id = ids.cluster_id(node.member_id for node in self.nodes)

    def join(self, member_id: int, number: int) -> Node:
        """Start a member that has been added to the running cluster."""
        joining = JoinInfo(member_id, self.cluster_id)
        urls = {node.name: (node.url,) for node in self.nodes if not node.retired}
        urls[f"m{number}"] = (f"http://m{number}:2380",)
        node = Node(self.network, self.observations, number, urls, joining)
        self._add(node)
        return node

    def _add(self, node: Node) -> None:
        self.nodes.append(node)
        self.world.names[node.member_id] = node.name
        node.on_crash = partial(self._restart_later, node)
        node.on_repaired = partial(self._open, node)
        node.machines = self.nodes
        self.restart(node)
        self.by_id[node.member_id] = node

    def _restart_later(self, node: Node) -> None:
        """Restart a member some time after a crash."""
        self.world.counters["fault: crash"] += 1
        mean = self.world.profile.down_s if self.world.faults_enabled else 0.2
        downtime_s = mean * (0.2 + self._random.expovariate(1.0))
        self.world.loop.after(downtime_s, lambda: self.restart(node))

    def restart(self, node: Node) -> None:
        """Start a member; retry if its disk fails during startup."""
        if node.up or node.retired or node.is_repairing:
            return
        if node.lost_disk and node.knows_former_identity:
            self.world.counters["members whose peers detected their data loss"] += 1
            node.shut_down()
            return
        if self.world.faults_enabled:
            is_checked = self._random.random() < self.world.profile.corruption
            if is_checked and not node.damaged:
                check_corruption_detection(
                    self.world, node.name, node.disk, node.random
                )
            if self._random.random() < self.world.profile.second_power_cut:
                node.disk.operations_until_power_cut = self._random.randint(1, 8)
        node.new_process()
        self._open(node, None, is_new_process=True)

    def _open(
        self, node: Node, joining: JoinInfo | None, is_new_process: bool = False
    ) -> None:
        try:
            if is_new_process and (
                damage := find_known_damage(node.files, node.settings)
            ):
                node.process.begin(damage)
            else:
                node.start(joining)
        except PowerCut:
            pass  # The node has recorded the failure, and will be restarted.
        except StorageError as exc:
            if not node.disk.dead and node.maybe_repair(exc):
                return
            if not (node.disk.failed or node.disk.dead):
                text = f"{node.name} cannot be started: {exc}"
                self.world.fail("restart after a crash", text)
            self.world.trace(node.name, f"cannot be started now: {exc}")
            if not node.disk.dead:
                node.disk.cut_power(node.random)
                self._restart_later(node)

    # ----- queries

    def running(self) -> list[Node]:
        return [node for node in self.nodes if node.up]

    def random_node(self, random: Random) -> Node | None:
        """Return a random member; it may be down, frozen or isolated."""
        candidates = [node for node in self.nodes if not node.retired]
        return random.choice(candidates) if candidates else None

    def leader(self) -> Node | None:
        """Return the member with the highest term among those claiming leadership."""
        leaders = [node for node in self.running() if node.replica.is_leader]
        return max(leaders, key=lambda node: node.replica.term, default=None)

    def members(self) -> list[Node] | None:
        """Return the leader's applied membership, or None if there is no leader."""
        leader = self.leader()
        if leader is None:
            return None
        ids = [member.ID for member in leader.replica.cluster.members()]
        return [self.by_id[id] for id in ids if id in self.by_id]

    def membership_problem(self) -> str:
        """Return how the membership differs from the wanted one, if there is one."""
        return ""

    def member_ids(self) -> list[int]:
        """Return the IDs of all members that have not been shut down for good."""
        return [node.member_id for node in self.nodes if not node.retired]


class Actor:
    """A client, operator or fault injector with its own random number stream."""

    def __init__(self, cluster: SimCluster, purpose: str) -> None:
        self.cluster = cluster
        self.network = cluster.network
        self.journal = cluster.observations.journal
        self.world = cluster.world
        self.profile = cluster.world.profile
        self.loop = cluster.world.loop
        self.random = cluster.world.random(purpose)

    def every(self, period_s: float, action: Callable[[], None]) -> None:
        """Call a function at random intervals until the fault phase ends."""

        def run() -> None:
            if self.world.faults_enabled:
                action()
                self.every(period_s, action)

        if period_s > 0:
            self.loop.after(self.random.expovariate(1 / period_s), run)

    def call(
        self, node: Node, path: str, request: bytes, timeout_s: float, done: OnReply
    ) -> None:
        """Make a unary call. ``done`` is called exactly once."""
        done = once(done)
        self.loop.after(timeout_s, done, NoResponse.TIMED_OUT)
        if not self.network.drops_client_message():
            self.network.client_hop(node.call, path, request, timeout_s, done)


def once(callback: Callable[[T], None]) -> Callable[[T], None]:
    """Wrap a callback so that every call after the first is ignored."""
    pending = [callback]
    return lambda result: pending.pop()(result) if pending else None
