"""Simulated snapshot transfer, standing in for a transport's ``SnapshotStreams``.

Chunks arrive in order, each after the previous one is stored, and the snapshot is
accepted at the end (peer transport contract, P-09 and P-10). The two sides notice a
broken transfer independently. Only the network and the disk add delay.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from revstore.errors import RevstoreError
from revstore.interfaces.consensus import Message
from revstore_member.replica.replica import Replica
from revstore_member.replica.storage.snapshots import (
    IncomingSnapshot,
    OutgoingSnapshot,
)
from revstore_sim.links import STALL_TIMEOUT_S
from revstore_sim.machine import Machine
from revstore_sim.network import SnapshotTarget


@dataclass(eq=False)
class SnapshotSource:
    """Sends snapshots for the lifetime of one process."""

    machine: Machine
    replica: Replica
    generation: int

    def run(self, action: Callable[[], None]) -> None:
        """Run ``action`` in this process, unless it has exited."""
        if self.machine.generation == self.generation:
            self.machine.schedule(action)

    def send(self, message: Message) -> None:
        self.replica.snapshots.start_sending(
            message, lambda outgoing: SnapshotTransfer(self, outgoing).open()
        )


class SnapshotTransfer:
    def __init__(self, source: SnapshotSource, outgoing: OutgoingSnapshot) -> None:
        self._network = source.machine.network
        self._source = source
        self._outgoing = outgoing
        self._from, self._to = source.machine.member_id, outgoing.message.to
        self._target: SnapshotTarget | None = None
        self._incoming: IncomingSnapshot | None = None
        self._closed = False
        self._message_count = 0

    # ----- in the sender's process

    def open(self) -> None:
        self._network.world.counters["snapshots offered"] += 1
        self._run_at_target(self._receive_offer)

    def _send_next(self) -> None:
        outgoing = self._outgoing
        if not self._source.replica.snapshots.is_current(outgoing):
            self._abort("the transfer was canceled")
            return
        try:
            chunk = outgoing.read()
        except RevstoreError as exc:
            self._abort(f"{exc}")
            return
        if chunk is None:
            self._run_at_target(self._finish)
        else:
            network = self._network
            if network.chance(network.world.profile.flips):
                chunk = network.flip_bit(chunk)
            self._run_at_target(partial(self._write, chunk))

    def _on_accepted(self) -> None:
        self._closed = True
        self._source.replica.snapshots.finish_sending(self._outgoing)

    # ----- in the receiver's process

    def _receive_offer(self) -> None:
        assert self._target is not None
        try:
            self._incoming = self._target.receiver.accept_offer(
                self._from, self._outgoing.offer
            )
        except RevstoreError as exc:
            self._network.world.counters["snapshots rejected"] += 1
            self._abort(f"{exc}")
        else:
            self._run_at_source(self._send_next)

    def _write(self, chunk: bytes) -> None:
        incoming = self._incoming
        assert incoming is not None
        if incoming.is_obsolete:
            self._abort("it was replaced by a newer snapshot")
            return
        incoming.write(chunk)
        self._run_at_source(self._send_next)

    def _finish(self) -> None:
        assert self._incoming is not None
        assert self._target is not None
        try:
            self._incoming.finish()
        except RevstoreError as exc:
            self._network.world.counters["snapshots rejected as corrupted"] += 1
            self._abort(f"{exc}")
            return
        self._target.receiver.finish_receiving(self._incoming)
        self._incoming = None
        self._run_at_source(self._on_accepted)

    # ----- between the processes

    def _run_at_target(self, action: Callable[[], None]) -> None:
        def arrive() -> None:
            peers = self._network.receivers.get(self._to)
            target = peers.snapshots if peers else self._network.copying.get(self._to)
            if target is None:
                self._abort("the member is down")
                return
            if self._target not in (None, target):
                self._abort("the member has restarted")
                return
            self._target = target
            target.schedule(partial(self._run_if_open, action))

        self._transmit((self._from, self._to), arrive)

    def _run_at_source(self, action: Callable[[], None]) -> None:
        run = partial(self._run_if_open, action)
        self._transmit((self._to, self._from), partial(self._source.run, run))

    def _run_if_open(self, action: Callable[[], None]) -> None:
        if not self._closed:
            action()

    def _transmit(self, route: tuple[int, int], arrive: Callable[[], None]) -> None:
        network = self._network
        self._message_count += 1
        network.world.loop.after(
            STALL_TIMEOUT_S, self._check_progress, self._message_count
        )
        if network.chance(network.world.profile.loss):
            network.world.counters["fault: snapshot transfer broken"] += 1
            self._abort("the connection broke")
            return

        def deliver() -> None:
            if not self._closed and not network.is_cut(route):
                arrive()

        network.world.loop.after(network.delay(route), deliver)

    def _check_progress(self, messages: int) -> None:
        if messages == self._message_count:
            self._abort("no progress")

    def _abort(self, reason: str) -> None:
        if self._closed:
            return
        self._closed = True
        source, target = self._source, self._target
        loop, delay = self._network.world.loop, self._network.delay
        fail = partial(source.replica.snapshots.finish_sending, self._outgoing, reason)
        loop.after(delay((self._to, self._from)), source.run, fail)
        if target is not None and self._incoming is not None:
            discard = partial(target.receiver.discard, self._incoming)
            loop.after(delay((self._from, self._to)), target.schedule, discard)
