"""Damages a member's stored data, which the member must detect and repair."""

from __future__ import annotations

from collections.abc import Callable

from revstore.interfaces.backend import KeyspaceBatch
from revstore.state.mvcc.scrub import check_view
from revstore.state.mvcc.tables import CHANGES, CURRENT, LEASE
from revstore_memory.backend import MemorySnapshot
from revstore_sim.cluster import Actor
from revstore_sim.disk import damage_wal
from revstore_sim.node import Node

LAG_S = 4.0
"""How long a minority is cut off before the damage; long enough for an election."""
SPANS = (1, 4, 16)
"""Possible numbers of adjacent rows that are damaged together."""
TRAP_S = 5.0
"""How long the damaged member can then reach only that minority."""


def has_damage(node: Node) -> bool:
    """Return whether a member's rows are damaged, or would be after a power failure."""
    return any(
        part.findings
        for tables in node.disk.tables
        for part in check_view(MemorySnapshot(tables))
    )


class Damages(Actor):
    """Damages one member at a time, so that a quorum always has the data.

    Half of the time, this happens at the worst moment: a minority has missed the latest
    writes, and perhaps the election that replaced its leader. The damaged member then
    finds itself with that minority, and its vote or acknowledgement would make a quorum.
    """

    _is_preparing = False

    def start(self) -> None:
        self.every(self.profile.damage_every_s, self._maybe_damage)

    def leave_dormant_damage(self) -> None:
        """Damage the history, which few requests read once the faults have ended."""
        if self.profile.damage_every_s and (members := self._healthy_voters()):
            self._damage_row(self.random.choice(members), CHANGES)

    def _maybe_damage(self) -> None:
        for node in self.cluster.nodes:
            # A write or a snapshot may have replaced the damaged row.
            if node.has_damaged_row and node.serving and not has_damage(node):
                node.damaged = node.has_damaged_row = False
        members = self._healthy_voters()
        if self._is_preparing or not members:
            return
        victim = self.random.choice(members)
        if self.random.random() < 0.5:
            self._set_trap(victim, [node for node in members if node is not victim])
        elif self.random.random() < 0.7:
            keyspace = self.random.choice((CURRENT, CURRENT, CHANGES, LEASE))
            self._damage_row(victim, keyspace)
        else:
            self._damage_log(victim)

    def _healthy_voters(self) -> list[Node]:
        """Return the voters, or nothing if the cluster cannot afford damage now."""
        nodes, leader = self.cluster.nodes, self.cluster.leader()
        if leader is None or any(n.damaged and not n.retired for n in nodes):
            return []
        conf = leader.conf_state
        if conf.voters_outgoing or len(conf.voters) < 3:
            return []
        return [node for node in nodes if node.member_id in conf.voters]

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
        node.has_damaged_row = True
        self._record(node, "lost row" if is_lost else "damaged row")

    def _damage_log(self, node: Node) -> None:
        node.crash(power=True)
        if damage_wal(node.disk, self.random):
            self._record(node, "damaged log")

    def _record(self, node: Node, kind: str) -> None:
        node.damaged = True
        self.world.counters[f"fault: {kind}"] += 1
        self.world.trace(node.name, f"has a {kind}")

    def _set_trap(self, victim: Node, others: list[Node]) -> None:
        self.random.shuffle(others)
        if self.random.random() < 0.6:
            others.sort(key=lambda node: node is not self.cluster.leader())
        count = len(others) // 2
        lagging, current = others[:count], others[count:]
        restore = self._cut(lagging, [victim, *current])
        for node in lagging:
            if node.up and not node.frozen:
                node.freeze(LAG_S)
        self._is_preparing = True

        def spring() -> None:
            self._is_preparing = False
            if not self.world.faults_enabled:
                return
            restore()
            if victim in self._healthy_voters():
                self._damage_log(victim)
                self.cluster.restart(victim)
                self.loop.after(TRAP_S, end, self._cut(current, [victim, *lagging]))

        def end(restore: Callable[[], None]) -> None:
            if self.world.faults_enabled:
                restore()

        self.loop.after(LAG_S, spring)

    def _cut(self, left: list[Node], right: list[Node]) -> Callable[[], None]:
        links = [(a.member_id, b.member_id) for a in left for b in right]
        return self.network.cut(links + [(b, a) for a, b in links])
