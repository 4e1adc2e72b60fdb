"""Scales a cluster of pods, and takes their disks away."""

from __future__ import annotations

from msgspec.structs import replace

from revstore.interfaces.consensus import ConfChange, ConfChangeType
from revstore_features.membership.automatic.surplus import remove_surplus
from revstore_sim.cluster import Actor
from revstore_sim.coroutines import drive
from revstore_sim.machine import MachineClock
from revstore_sim.messenger import SimulatedMessenger
from revstore_sim.pods import Pod, PodCluster, roster_of

OUTAGE_S = 14.0
"""Long enough for a founder to confirm that its peers are empty."""
PENDING_S = 10.0
SCALE_DOWN_S = 20.0


class PodEvents(Actor):
    """Runs one event at a time, while the usual faults go on."""

    cluster: PodCluster

    def __init__(self, cluster: PodCluster) -> None:
        super().__init__(cluster, "pod events")
        clock = MachineClock(self.loop, 1.0, 0.0)
        self._messenger = SimulatedMessenger(self.network, cluster.pods, clock)
        self._sleep = self._messenger.sleep

    def start(self) -> None:
        self.cluster.observations.on_change = self._check_change
        self.every(self.profile.crash_every_s, self._kill_newcomer)
        drive(self._run(), lambda result: None)

    async def _run(self) -> None:
        while self.world.faults_enabled:
            draw = self.random.random()
            if not self._can_lose_disk():
                # Less often, so that most clusters get to settle.
                if draw < 0.01 or self.cluster.size == 1:
                    await self._scale()
            elif draw < 0.25:
                self._lose_disk(self.random.choice(self._listed()))
            elif draw < 0.55:
                if self.random.random() < 0.5:
                    self._lose_first_disks()
                await self._scale()
            else:
                await self._hide_all_disks_but_one()
            await self._sleep(self.random.expovariate(1 / self.profile.pod_every_s))

    def _listed(self) -> list[Pod]:
        return self.cluster.pods[: self.cluster.size]

    def _kill_newcomer(self) -> None:
        if waiting := [pod for pod in self.cluster.pods if pod.newcomer is not None]:
            self.random.choice(waiting).crash(power=self.random.random() < 0.5)

    # ----- scaling

    async def _scale(self) -> None:
        cluster = self.cluster
        size = self.random.choice([n for n in self.profile.sizes if n != cluster.size])
        self.world.trace("ops", f"scales from {cluster.size} to {size}")
        self.world.counters[f"joins: scaled from {cluster.size} to {size}"] += 1
        if size > cluster.size:
            cluster.grow(size)
            return
        # A founder that has not started yet would wait for the surplus pods.
        while not cluster.cluster_id:
            await self._sleep(1.0)
        cluster.size = size
        cluster.is_shrinking = True
        await self._remove_surplus()
        cluster.is_shrinking = False
        for pod in cluster.pods[size:]:
            pod.crash(power=False)
            pod.shut_down()
        # A pod with the old roster may have become a learner just before it stopped.
        await self._remove_surplus()

    async def _remove_surplus(self) -> None:
        cluster = self.cluster
        flags = replace(cluster.pods[0].flags, initial_cluster=roster_of(cluster.size))
        while await remove_surplus(flags, self._messenger, SCALE_DOWN_S):
            self.world.counters["joins: scale-downs that were repeated"] += 1

    def _check_change(self, index: int, change: ConfChange) -> None:
        (step,) = change.changes
        leader = self.cluster.leader()
        if step.type != ConfChangeType.REMOVE_NODE or leader is None:
            return
        self.world.counters["checked: removals"] += 1
        if self.cluster.by_id.get(step.node_id) in self._listed():
            self.world.fail("removals", f"the listed {step.node_id:x} is removed")
        voters = set(leader.conf_state.voters) - {step.node_id}
        logs = {self.cluster.owners.get(pod.disk) for pod in self.cluster.pods}
        if len(voters & logs) <= len(voters) // 2:
            self.world.fail("removals", f"no quorum is left without {step.node_id:x}")

    # ----- disks

    def _can_lose_disk(self) -> bool:
        """Return whether the cluster must survive that: three or more whole voters."""
        leader = self.cluster.leader()
        if leader is None or len(voters := leader.conf_state.voters) < 3:
            return False
        pods = [pod for pod in self._listed() if pod.up and pod.member_id in voters]
        return len(pods) == len(voters) and all(
            pod.agent.describe().is_healthy
            and pod.conf_state.voters == voters
            and pod.replica.membership.removal.durable
            for pod in pods
        )

    def _lose_first_disks(self) -> None:
        """Hit the largest minority, among the pods that a scale-down keeps."""
        leader = self.cluster.leader()
        assert leader is not None
        for pod in self.cluster.pods[: (len(leader.conf_state.voters) - 1) // 2]:
            self._lose_disk(pod)
            pod.retired = True  # A new volume takes a while.
            self.loop.after(PENDING_S * self.random.random(), self._schedule, pod)

    def _schedule(self, pod: Pod) -> None:
        if pod in self._listed():
            pod.retired = False
            self.cluster.restart(pod)

    def _lose_disk(self, pod: Pod) -> None:
        self.world.counters["fault: lost disk"] += 1
        pod.swap_disk()
        pod.observations.forget(pod.name, pod.member_id)

    async def _hide_all_disks_but_one(self) -> None:
        """No cluster may form beside the survivor; afterwards, the disks come back.

        The survivor is cut off, or is not in the founder's roster, or keeps changing,
        as if the data were copied to an empty pod just before its source is lost.
        """
        pods = self._listed()
        if not all(pod.serving for pod in pods):
            return
        kind = self.random.choice(("cut off", "unlisted", "changing", "changing"))
        self.world.counters[f"fault: one survivor, {kind}"] += 1
        survivor = pods[-1] if kind == "unlisted" else self.random.choice(pods[1:])
        survivor.crash(power=False)
        hidden = {pod: pod.swap_disk() for pod in pods if pod is not survivor}
        pods[0].stale_size = 2 if kind == "unlisted" else 0
        routes = [(survivor.member_id, pod.member_id) for pod in hidden]
        reconnect = self.network.cut([] if kind == "changing" else routes)
        end = self.loop.now + OUTAGE_S
        while self.loop.now < end and self.world.faults_enabled:
            await self._sleep(0.5)
            if kind == "changing" and not survivor.disk.dead:
                heir = self.random.choice([pod for pod in pods[1:] if pod in hidden])
                heir.swap_disk(hidden.pop(heir))
                hidden[survivor] = survivor.swap_disk()
                self.cluster.restart(survivor)
                survivor = heir
        reconnect()
        pods[0].stale_size = 0
        for pod, disk in hidden.items():
            pod.swap_disk(disk)
