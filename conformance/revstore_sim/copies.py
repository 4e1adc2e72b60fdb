"""Starts members on copies of disks, and changes the flags of the originals.

The cluster's usual checks show that neither does it any harm.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore_member.replica.peers.peer_status import decode_peer_status
from revstore_member.replica.startup import layout
from revstore_sim.checkers import MessageChecker
from revstore_sim.cluster import Actor, SimCluster
from revstore_sim.node import Node

CHECKER = "copies"
LIFETIME_S = 10.0
CHECK_S = 0.25
"""Also the time that a copy has to stop, once it has heard from the original."""


class Copy(Node):
    """A member on a snapshot of another's disk, which its peers never call."""

    is_copy = True

    def __init__(self, original: Node, number: int) -> None:
        super().__init__(original.network, original.observations, number, {})
        self.original, self.machines = original, original.machines
        self.member_id = original.member_id
        self.name = f"copy{number}"
        self.disk.replace_log(original.disk.files.crashed(self.random))
        self.disk.tables = [self.random.choice(original.disk.tables)]
        self.disk.inbox, self.disk.notes = original.disk.inbox, {**original.disk.notes}
        self.known_at = inf
        """The time from which it has had proof that it is a copy."""

    def make_checker(self) -> MessageChecker:
        return MessageChecker()

    def on_responses(self, responses: Mapping[str, bytes]) -> None:
        status = decode_peer_status(responses.get(self.original.url, b""))
        if status and status.identity and not status.identity.may_be_copy:
            self.known_at = min(self.known_at, self.world.loop.now)

    def boot(self) -> None:
        self.new_process()
        self.start()

    def _on_stopped(self) -> None:
        if not (self.replica.removed or isinstance(self.replica.failure, ConfigError)):
            self.world.fail(CHECKER, f"{self.name} fails: {self.replica.failure!r}")
        self.world.counters["copies: stopped"] += 1
        self.end_process()


class Copies(Actor):
    def __init__(self, cluster: SimCluster) -> None:
        super().__init__(cluster, "copies")
        self._count = 0

    def start(self) -> None:
        self.every(self.profile.copy_every_s, self._start_copy)
        self.every(self.profile.copy_every_s, self._change_flags)

    def _pick(self) -> Node | None:
        nodes = [node for node in self.cluster.running() if node.serving]
        return self.random.choice(nodes) if nodes else None

    def _change_flags(self) -> None:
        """Change what a member starts with next; it must go on all the same."""
        if (node := self._pick()) is None:
            return
        kind = self.random.choice(("token", "URL", "record"))
        self.world.counters[f"copies: originals with another {kind}"] += 1
        settings = replace(node.settings, initial_cluster_state="existing")
        if kind == "token":
            node.settings = replace(settings, cluster_token=f"{self.loop.now}")
        elif kind == "URL":
            node.settings = replace(
                settings, peer_urls=(f"{node.url}/{self.loop.now}",)
            )
        else:
            node.disk.notes.pop(layout.DEPLOYMENT, None)

    def _start_copy(self) -> None:
        original = self._pick()
        if original is None or not original.replica.membership.removal.durable:
            return
        self._count += 1
        copy = Copy(original, 1000 + self._count)
        kind = self.random.choice(("deployment", "address", "same flags", "forced"))
        self.world.counters[f"copies: {kind}"] += 1
        self.world.trace(copy.name, f"is a copy of {original.name}: {kind}")
        copy.settings = replace(original.settings, initial_cluster_state="existing")
        if kind != "same flags":
            copy.settings = replace(copy.settings, peer_urls=(copy.url,))
        if kind in ("deployment", "forced"):
            copy.settings = replace(copy.settings, cluster_token="copy")
            if copy.disk.notes.get(layout.DEPLOYMENT):
                copy.known_at = -inf
        if kind == "forced":
            copy.settings = replace(copy.settings, force_new_cluster=True)
        try:
            copy.boot()
        except ConfigError:
            return  # A member that was removed cannot be forced.
        self._watch(copy, self.loop.now + LIFETIME_S)

    def _watch(self, copy: Copy, end_s: float) -> None:
        assert copy.peers is not None
        is_forced = copy.settings.force_new_cluster
        knows = is_forced or self.loop.now > copy.known_at + CHECK_S
        if copy.up and knows and copy.peers.has_links:
            self.world.fail(CHECKER, f"{copy.name} calls the original's peers")
        self.world.counters["checked: copies"] += knows
        if self.loop.now >= end_s:
            self._end(copy)
            return
        if not is_forced and self.random.random() < 0.05:
            copy.crash(power=True)
        if not copy.up:
            copy.boot()
        self.loop.after(CHECK_S, self._watch, copy, end_s)

    def _end(self, copy: Copy) -> None:
        if copy.settings.force_new_cluster and copy.known_at < inf:
            urls = [url for member in copy.replica.members() for url in member.peerURLs]
            if not copy.serving or (copy.known_at < 0 and urls != [copy.url]):
                self.world.fail(
                    CHECKER, f"{copy.name} is no cluster of its own: {urls}"
                )
        copy.shut_down()
