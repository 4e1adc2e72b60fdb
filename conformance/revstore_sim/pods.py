"""Members with ``--auto-membership``, which keep their name but not their ID or disk."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_features.membership.automatic.agent import MembershipAgent
from revstore_features.membership.automatic.decision import Found
from revstore_features.membership.automatic.messages import Query, Roster, decode
from revstore_features.membership.automatic.newcomer import (
    Newcomer,
    needs_identity,
    opening_settings,
)
from revstore_member.replica.cluster import ids
from revstore_member.replica.startup.start import JoinInfo
from revstore_member.state.requests import MemberChangeKind
from revstore_sim.cluster import SimCluster
from revstore_sim.coroutines import drive
from revstore_sim.disk import Disk
from revstore_sim.messenger import SimulatedMessenger
from revstore_sim.node import Node
from revstore_sim.repairs import MachineFiles
from revstore_sim.world import World


def roster_of(size: int) -> Roster:
    return {f"m{n}": (f"http://m{n}:2380",) for n in range(1, size + 1)}


class PodCluster(SimCluster):
    """Each process reads the roster when it starts, so old and new ones coexist."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.pods: list[Pod] = []
        self.size = 0
        self.is_shrinking = False
        """The roster omits members that have the data, so no pod may found a cluster."""
        self.owners: dict[Disk, int] = {}
        """The member ID on each disk that has a complete data directory."""

    def start(self) -> None:
        self.grow(self.world.random("size").choice(self.world.profile.sizes))

    def grow(self, size: int) -> None:
        """Start the missing pods, on the disks that they had before."""
        self.size = size
        for number in range(len(self.pods) + 1, size + 1):
            pod = Pod(self, number)
            pod.on_crash = partial(self._restart_later, pod)
            self.pods.append(pod)
            self.nodes.append(pod)
        for pod in self.pods[:size]:
            pod.retired = False
            self.world.loop.after(self._random.random(), self.restart, pod)

    def restart(self, node: Node) -> None:
        assert isinstance(node, Pod)
        if node.up or node.retired or node.newcomer is not None:
            return
        roster = roster_of(node.stale_size or self.size)
        state = "existing" if self.is_shrinking else "new"
        node.flags = replace(
            node.flags, initial_cluster=roster, initial_cluster_state=state
        )
        node.new_process()
        if self.network.chance(self.world.profile.second_power_cut):
            node.disk.operations_until_power_cut = self._random.randint(1, 12)
        if not needs_identity(node.files):
            self._open_pod(node, None)
        elif node.name in roster:
            nonce = node.random.randrange(1, 1 << 64)
            newcomer = Newcomer(node.flags, node.files, node.messenger, nonce)
            node.newcomer = newcomer
            drive(newcomer.run(), partial(self._open_pod, node))

    def _open_pod(self, pod: Pod, outcome: Found | JoinInfo | None) -> None:
        pod.newcomer = None
        pod.settings = opening_settings(pod.flags, outcome)
        if isinstance(outcome, Found):
            if self.cluster_id:
                self.world.fail("one cluster", f"{pod.name} creates a second cluster")
            pod.member_id = ids.member_id((pod.url,), pod.settings.cluster_token)
        elif outcome is None:
            pod.member_id = self.owners[pod.disk]
        else:
            seat = "their own" if outcome.member_id in self.by_id else "a new"
            self.world.counters[f"joins: members that took {seat} seat"] += 1
            pod.member_id = outcome.member_id
        if outcome is not None:  # A start rolls back an unfinished data directory.
            pod.disk.replace_log(SimulatedFiles())
            pod.disk.remove_backend()
        self.by_id[pod.member_id] = pod
        self.world.names[pod.member_id] = pod.name
        self._open(pod, outcome if isinstance(outcome, JoinInfo) else None)

    def membership_problem(self) -> str:
        leader = self.leader()
        members = leader.replica.members() if leader else []
        names = sorted(member.name for member in members)
        wanted = sorted(roster_of(self.size))
        return "" if names == wanted else f"the members are {names}, not {wanted}"


class Pod(Node):
    """A machine whose supervisor restarts the process after any exit."""

    def __init__(self, cluster: PodCluster, number: int) -> None:
        super().__init__(cluster.network, cluster.observations, number, {})
        self.cluster = cluster
        # The rules must hold without the leader's own check, too.
        is_strict = self.world.seed % 2 == 0
        self.flags = replace(self.settings, strict_reconfig_check=is_strict)
        self.stale_size = 0
        """If set, the process starts with the roster of this size."""
        self.files = _PodFiles(self)
        self.messenger = SimulatedMessenger(
            self.network, cluster.pods, self.clock, self
        )
        self.newcomer: Newcomer | None = None
        self.agent: MembershipAgent

    @property
    def is_running(self) -> bool:
        return self.up or self.newcomer is not None

    def start(self, joining: JoinInfo | None = None) -> None:
        super().start(joining)
        self.cluster.owners[self.disk] = self.member_id
        self.cluster.cluster_id = self.replica.cluster_id
        self.agent = MembershipAgent(
            self.flags, self.files, self.messenger, self.replica
        )
        self.replica.attach(self.agent)
        drive(self.agent.run(), lambda result: None)

    def may_serve(self) -> bool:
        if not self.agent.may_serve():
            return False
        is_alone = len(self.conf_state.voters) < 2 < len(self.flags.initial_cluster)
        if is_alone and not any(member.clientURLs for member in self.replica.members()):
            self.world.fail("redundancy", f"{self.name} begins to serve on one disk")
        return True

    def respond(self, query: bytes) -> bytes:
        if self.newcomer is not None:
            return self.newcomer.on_question(query)
        return super().respond(query)

    def on_query(self, payload: bytes) -> None:
        query = decode(payload, Query)
        if query is None or query.proposal is None:
            return
        is_promotion = query.proposal.change.kind == MemberChangeKind.PROMOTE
        if is_promotion and self.replica.rebuild.active:
            self.world.fail("promotions", f"{self.name} asks for a vote it cannot cast")

    def swap_disk(self, disk: Disk | None = None) -> Disk:
        """Cut the power and insert a disk, by default a new one; return the old one."""
        self.crash(power=True)
        old = self.disk
        self.disk = disk or Disk(self.world.profile.segment_bytes, self._power_cut)
        self.world.trace(self.name, f"gets {'its old' if disk else 'an empty'} disk")
        return old

    def _exit(self) -> None:
        self.newcomer = None
        super()._exit()

    def _on_stopped(self) -> None:
        if self.replica.removed and not self.disk.failed:
            self.world.trace(self.name, "was removed and exits")
            self.world.counters["members that stopped after removal"] += 1
            self.end_process()
        elif self.replica.removed:
            self.crash(power=True)
        else:
            super()._on_stopped()


class _PodFiles(MachineFiles):
    _machine: Pod

    def lacks_member(self) -> bool:
        return self._machine.disk not in self._machine.cluster.owners

    def set_aside(self, *, keep_log: bool) -> None:
        pod = self._machine
        pod.disk.before()
        if member := pod.cluster.owners.pop(pod.disk, 0):
            pod.observations.forget(pod.name, member)
            self._world.counters["joins: reused volumes"] += 1
        pod.disk.remove_log()
        pod.disk.remove_backend()
