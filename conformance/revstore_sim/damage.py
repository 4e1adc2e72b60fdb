"""Damages a member's stored data, which the member must detect and repair."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from revstore.interfaces.backend import KeyspaceBatch
from revstore.interfaces.consensus import Message, MessageType
from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_member.replica.damage.repair import SETTLE_TIMEOUTS
from revstore_member.replica.peers.peer_status import describe_status
from revstore_member.replica.startup.layout import SUSPECT
from revstore_member.state.mvcc.checks.scrub import check_view
from revstore_member.state.mvcc.tables import CHANGES, CURRENT, LEASE
from revstore_memory.backend import MemorySnapshot, Tables
from revstore_sim.budget import FaultBudget
from revstore_sim.cluster import Actor
from revstore_sim.disk import COPY_BYTES, LARGE_DISK_BYTES, damage_wal
from revstore_sim.node import Node

LAG_S = 4.0
"""How long a minority is cut off before the damage; long enough for an election."""
SPANS = (1, 4, 16)
"""Possible numbers of adjacent rows that are damaged together."""
TRAP_S = 5.0
"""How long the damaged member can then reach only that minority."""
COPY_AGE_S = 2.0
"""The age of an old copy when it replaces a member's files."""
DISK_COPIES = (1.5, 1.5, 2, 2, 3, 10)
"""Possible sizes of a damaged member's disk, in copies of its data."""
FULL_S = 6.0
"""How long a disk stays too small for a repair."""
RELAPSES, RELAPSE_S = 5, 0.3
"""A failing disk damages its backend this often, this soon after each start."""


def has_damage(node: Node) -> bool:
    """Return whether a backend is damaged, or would be after a write or a power cut."""
    disk = node.disk
    return (disk.is_unreadable or disk.breaks_after_write) or any(
        part.findings
        for tables in disk.tables
        for part in check_view(MemorySnapshot(tables))
    )


class Damages(Actor):
    """Damages one or two members at a time, but never the last copy of any data.

    Sometimes this happens at the worst moment: a minority has missed the latest writes,
    and perhaps the election that replaced its leader. The damaged member then finds
    itself with that minority, and its vote or acknowledgement would make a quorum.
    """

    _is_preparing = False
    _budget: FaultBudget | None = None

    def start(self) -> None:
        if self.profile.overlapping_damage:
            self._budget = FaultBudget(self.cluster)
        self.every(self.profile.damage_every_s, self._maybe_damage)

    def leave_dormant_damage(self) -> None:
        """Damage the history, which few requests read once the faults have ended."""
        if self.profile.damage_every_s and (members := self._healthy_voters()):
            self._damage_row(self.random.choice(members), CHANGES)

    def _maybe_damage(self) -> None:
        random = self.random
        for node in self.cluster.nodes:
            # A write or a snapshot may have replaced the damaged row.
            if node.has_bad_backend and node.serving and not has_damage(node):
                node.has_bad_backend = False
        if self._is_preparing:
            return
        if not (members := self._healthy_voters()):
            self._maybe_overlap()
            return
        for _ in range(3):  # Most repairs are over within a second or two.
            self.loop.after(random.expovariate(1.0), self._maybe_overlap)
        victim, draw = random.choice(members), random.random()
        # A full or failing disk keeps a member down, and leaves little time for traps.
        has_bad_disks = self.profile.overlapping_damage > 0
        if has_bad_disks:
            self._resize_disk(victim, random.choice(DISK_COPIES))
        if draw < (0.1 if has_bad_disks else 0.45):
            self._set_trap(victim, [node for node in members if node is not victim])
        elif draw < 0.5 and self.profile.is_raft:  # ``_restore`` forges a heartbeat.
            self._copy_files(victim)
        elif draw < 0.65:
            self._damage_row(victim, random.choice((CURRENT, CURRENT, CHANGES, LEASE)))
        elif draw < 0.78:
            victim.disk.breaks_after_write = victim.has_bad_backend = True
            self._record(victim, "backend that breaks after a write")
        elif draw < 0.88 and has_bad_disks:
            self._relapse(victim, RELAPSES)
        else:
            self._damage_log(victim)

    def _healthy_voters(self) -> list[Node]:
        """Return the voters, or nothing if the cluster cannot afford damage now."""
        nodes, leader = self.cluster.nodes, self.cluster.leader()
        if leader is None or self._damaged():
            return []
        conf = leader.conf_state
        if conf.voters_outgoing or len(conf.voters) < 3:
            return []
        # A cluster does not repair a member that it has never seen running.
        started = {
            member.ID for member in leader.replica.members() if member.clientURLs
        }
        voters = [
            node for node in nodes if node.member_id in started & set(conf.voters)
        ]
        budget = self._budget
        if budget and not all(budget.allows(node, loses_log=True) for node in voters):
            return []
        return voters

    def _damaged(self) -> list[Node]:
        return [
            node for node in self.cluster.nodes if node.damaged and not node.retired
        ]

    def _resize_disk(self, node: Node, copies: float) -> None:
        disk = node.disk
        disk.capacity_bytes = int(copies * COPY_BYTES)
        if copies < 2:
            self._record(node, "full disk")
            self.loop.after(FULL_S, setattr, disk, "capacity_bytes", LARGE_DISK_BYTES)

    def _maybe_overlap(self) -> None:
        """Add a fault to those that are being repaired, if the cluster can survive it."""
        nodes = [n for n in self.cluster.nodes if n.announced_at and not n.retired]
        damaged, budget = self._damaged(), self._budget
        if self._is_preparing or not (self.world.faults_enabled and budget and nodes):
            return
        if not damaged or self.random.random() >= self.profile.overlapping_damage:
            return
        node, is_log = self.random.choice(nodes), self.random.random() < 0.4
        victims = [*(other for other in damaged if other is not node), node]
        # An old log is recognized only by its backend, until the member has noted that.
        if (
            len(victims) > 2
            or node.disk.is_set_aside
            or node.has_old_log > node.knows_old_log
        ):
            return
        if (is_log and node.has_bad_log) or not budget.allows(node, loses_log=is_log):
            return
        if is_log:
            self._damage_log(node)
        elif node.has_bad_backend:
            return
        elif self.random.random() < 0.5:
            self._damage_row(node, CURRENT)
        else:
            self._destroy_backend(node)
        kind = "two members" if len(victims) > 1 else "one member"
        self.world.counters[f"fault: overlapping damage on {kind}"] += 1
        # With dormant damage, the two could go on and leave the healthy ones behind.
        for victim in victims:
            if victim.has_bad_backend:
                victim.disk.is_unreadable |= victim.disk.breaks_after_write
                victim.disk.notes[SUSPECT] = b""
                if victim.up:
                    victim.crash(power=False)

    def _destroy_backend(self, node: Node) -> None:
        node.crash(power=False)
        node.disk.is_unreadable = node.has_bad_backend = True
        self._record(node, "destroyed backend")

    def _relapse(self, node: Node, times: int) -> None:
        """Destroy a backend whenever it is new; a supervisor restarts the member."""
        if not times or not self.world.faults_enabled or node.retired:
            self._is_preparing = False
            return
        self._is_preparing = True
        if node.up and not node.damaged:
            times -= 1
            self._destroy_backend(node)
            self.cluster.restart(node)
        self.loop.after(RELAPSE_S, self._relapse, node, times)

    def _copy_files(self, node: Node) -> None:
        disk = node.disk
        if node.up and disk.inbox is None:
            copy = disk.files.crashed(self.random, 1.0), dict(disk.tables[-1])
            self._is_preparing = True
            self.loop.after(
                COPY_AGE_S, self._restore, node, *copy, node.wal.last_index()
            )

    def _restore(
        self, node: Node, log: SimulatedFiles, tables: Tables, last_index: int
    ) -> None:
        """Put an old copy back, in a way that the member notices before it can vote.

        Otherwise no member could help losing writes; see docs/design/repair.md.
        """
        self._is_preparing = False
        leader, disk = self.cluster.leader(), node.disk
        if not (self.world.faults_enabled and leader and node.up) or disk.inbox:
            return
        if (
            node not in self._healthy_voters()
            or leader.replica.term < node.replica.term
        ):
            return
        status = leader.replica.consensus.status()
        matches = [row.match for row in status.progress if row.id == node.member_id]
        commit = min(status.commit, max(matches, default=0))  # 0 if it was removed.
        if leader is node or commit <= last_index:
            return
        keeps_backend = node.replica.store.flushes.durable_index > last_index
        node.crash(power=True)
        node.observations.forget(node.name, node.member_id)
        disk.replace_log(log)
        node.has_bad_log = True
        if keeps_backend and self.random.random() < 0.5:
            node.has_old_log = True
            self._record(node, "rolled-back log")
            return
        self._record(node, "rolled-back directory")
        disk.tables = [tables]
        node.new_process()
        node.start()
        replica, ids = node.replica, (node.member_id, leader.member_id)
        replica.receive(
            [Message(MessageType.HEARTBEAT, *ids, status.term, commit=commit)]
        )
        replica.cluster.set_outdated(True)  # As ``close_member`` does.
        replica.store.flushes.flush(sync=True)
        node.has_old_log = node.knows_old_log = True
        if not node.maybe_repair(replica.damage):
            self.world.fail("vote restrictions", f"{node.name} runs on an old copy")
        if self.random.random() < 0.5:
            node.schedule(partial(self._destroy_backend, node), self.random.random())

    def _damage_row(self, node: Node, keyspace: str) -> None:
        """Flip bits in rows of a running member, or lose rows in a power failure.

        If a running member lost a whole row, only the next scrub would notice.
        """
        random = self.random
        if is_lost := random.random() < 0.3:
            node.crash(power=True)
        versions = node.disk.tables
        runs = versions[-1][keyspace].runs(b"", None, False) if versions else ()
        rows = [row for run in runs for row in run if row[1]]
        if not rows:
            return
        changes = KeyspaceBatch()
        for key, value in rows[random.randrange(len(rows)) :][: random.choice(SPANS)]:
            if is_lost:
                changes.deletes.append(key)
                continue
            flipped = bytearray(value)
            flipped[random.randrange(len(value))] ^= 1 << random.randrange(8)
            changes.puts.append((key, bytes(flipped)))
        # The running backend reads the same dictionary.
        versions[-1][keyspace] = versions[-1][keyspace].with_changes(changes)
        node.has_bad_backend = True
        self._record(node, "lost row" if is_lost else "damaged row")

    def _damage_log(self, node: Node) -> None:
        node.crash(power=True)
        if damage_wal(node.disk, self.random):
            node.has_bad_log = True
            self._record(node, "damaged log")

    def _record(self, node: Node, kind: str) -> None:
        self.world.counters[f"fault: {kind}"] += 1
        self.world.trace(node.name, f"has a {kind}")

    def _set_trap(self, victim: Node, others: list[Node]) -> None:
        self.random.shuffle(others)
        if self.random.random() < 0.6:
            others.sort(key=lambda node: node is not self.cluster.leader())
        count = len(others) // 2
        lagging, current = others[:count], others[count:]
        leader = self.cluster.leader()
        assert leader is not None
        # The rebuild must be safe even if the leader that allowed it is long gone.
        responses = [*filter(None, [describe_status(leader.replica)])]
        restore = self._cut(lagging, [victim, *current])
        settle_s = SETTLE_TIMEOUTS * self.profile.election_timeout_s
        for node in lagging:
            if node.up and not node.frozen:
                node.freeze(LAG_S + settle_s)
        self._is_preparing = True

        def damage() -> None:
            if self.world.faults_enabled and victim in self._healthy_voters():
                self._damage_log(victim)
                victim.delayed_responses = responses
                self.cluster.restart(victim)

        def spring() -> None:
            self._is_preparing = False
            if self.world.faults_enabled:
                restore()
                if victim.damaged:
                    self.loop.after(TRAP_S, end, self._cut(current, [victim, *lagging]))

        def end(restore: Callable[[], None]) -> None:
            if self.world.faults_enabled:
                restore()

        self.loop.after(LAG_S, damage)
        self.loop.after(LAG_S + settle_s, spring)

    def _cut(self, left: list[Node], right: list[Node]) -> Callable[[], None]:
        links = [(a.member_id, b.member_id) for a in left for b in right]
        return self.network.cut(links + [(b, a) for a, b in links])
