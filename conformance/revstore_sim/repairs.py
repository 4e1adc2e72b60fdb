"""Runs the server's ``Repair`` on a simulated machine, and checks its rules.

The checks compare what a repair does with what the simulator knows it has damaged.
Space is counted in whole copies of the data, and the log takes none.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from revstore.errors import CorruptionError, RevstoreError, StorageError, TransportError
from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage import repair_files
from revstore_member.replica.damage.backend_copy import BackendCopy
from revstore_member.replica.damage.files import Sizes
from revstore_member.replica.damage.notes import Damage
from revstore_member.replica.damage.rebuild_service import COPY
from revstore_member.replica.damage.repair import Repair
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.peers.peer_status import (
    STATUS_REQUEST,
    PeerStatus,
    decode_peer_status,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.start import JoinInfo, RejoinInfo
from revstore_member.replica.storage.snapshots import IncomingSnapshot
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_sim.coroutines import Resume, Suspension
from revstore_sim.disk import (
    COPY_BYTES,
    SimulatedBackend,
    SimulatedInbox,
    SimulatedWal,
)
from revstore_sim.machine import Machine
from revstore_sim.network import SnapshotTarget

ASK_TIMEOUT_S = 0.5
OFFER_TIMEOUT_S = 2.0
REPAIRS_MAX = 3


class MachineFiles:
    """``files.Files`` on a machine's disk."""

    def __init__(self, machine: Machine) -> None:
        self._machine, self._world = machine, machine.world
        self._repaired_at: list[float] = []

    def make_inbox(self) -> SimulatedInbox:
        return SimulatedInbox(self._machine.disk, self._make_room)

    def _make_room(self, is_received: bool) -> None:
        repair_files.make_room(self, is_received)
        disk = self._machine.disk
        if is_received and disk.damaged_bytes and disk.capacity_bytes < 3 * COPY_BYTES:
            self._fail("room for a repair", "needs room for three copies")

    def read_note(self, name: str) -> bytes | None:
        return self._machine.disk.notes.get(name)

    def write_note(self, name: str, content: bytes | None) -> None:
        self._machine.disk.before()
        self._machine.disk.notes[name] = content

    def sizes(self) -> Sizes:
        disk = self._machine.disk
        inbox = COPY_BYTES * (disk.inbox is not None)
        return Sizes(inbox, disk.backend_bytes(), damaged=disk.damaged_bytes)

    def missing_bytes(self, needs: Sizes, *, keep_damaged: bool) -> int:
        disk = self._machine.disk
        free = disk.free_bytes() + (0 if keep_damaged else disk.damaged_bytes)
        if missing := max(sum(needs) - free, 0):
            self._world.counters["repairs: short of space"] += 1
        return missing

    def lacks_member(self) -> bool:
        return not self._machine.starts

    def is_set_aside(self) -> bool:
        return self._machine.disk.is_set_aside

    def drop_damaged(self) -> None:
        self._machine.disk.before()
        self._machine.disk.damaged_bytes = 0

    def set_aside(self, *, keep_log: bool) -> None:
        machine, disk = self._machine, self._machine.disk
        if not disk.is_set_aside:
            self.drop_damaged()
            self._check_move(keep_log)
            moved = self.sizes()
            disk.damaged_bytes = moved.backend + (0 if keep_log else moved.snapshot)
        if keep_log:
            disk.is_unreadable = True  # Some of the files have moved.
            disk.before()
        else:
            disk.remove_log()
            machine.observations.forget(machine.name, machine.member_id)
            machine.has_bad_log = machine.has_old_log = machine.knows_old_log = False
            machine.is_rebuilding, machine.rebuilt_at = True, 0
        disk.remove_backend()
        machine.has_bad_backend = False
        disk.before()

    def _check_move(self, keep_log: bool) -> None:
        machine, world, now = self._machine, self._world, self._world.loop.now
        kind = "backend copies" if keep_log else "rebuilds"
        world.trace(machine.name, f"sets files aside ({kind})")
        world.counters[f"repairs: {kind}"] += 1
        if not keep_log and not machine.has_bad_log:
            self._fail("intact logs", "gives up an intact log")
        if not keep_log and machine.disk.capacity_bytes < 2 * COPY_BYTES:
            self._fail("room for a repair", "moves its files without room for a copy")
        self._repaired_at.append(now)
        since = now - world.profile.repair_period_s
        if sum(time > since for time in self._repaired_at) > REPAIRS_MAX:
            self._fail("repair limit", f"repairs itself more than {REPAIRS_MAX} times")

    def _fail(self, checker: str, problem: str) -> None:
        self._world.fail(checker, f"{self._machine.name} {problem}")


class RepairProcess:
    """``repair.Host`` for the lifetime of one process."""

    def __init__(
        self,
        machine: Machine,
        settings: MemberSettings,
        files: MachineFiles,
        on_repaired: Callable[[JoinInfo | None], None],
    ) -> None:
        self._machine = machine
        self._world = machine.world
        self._network = machine.network
        self._on_repaired = on_repaired
        self.clock = machine.clock
        self.inbox = files.make_inbox()
        period_s = self._world.profile.repair_period_s
        self.repair = Repair(settings, files, self, period_s)

    def begin(self, damage: Damage) -> None:
        """Repair the member, then open it; or exit, to be restarted."""
        machine, network = self._machine, self._network
        machine.disk.end_process()  # Closes the member's files.
        machine.is_repairing = True
        self._world.trace(machine.name, f"begins a repair: {damage}")
        self._world.counters["members that detected damage"] += 1
        if network.chance(self._world.profile.crash_during_repair):
            machine.disk.operations_until_power_cut = machine.random.randint(1, 20)
        elif network.chance(self._world.profile.crash_during_repair):
            machine.schedule(partial(machine.crash, False), 2 * machine.random.random())
        steps = self.repair.run(damage)
        machine.schedule(partial(self._step, steps, machine.generation, None))

    def _step(
        self, steps: Coroutine[Any, Any, Any], generation: int, result: object
    ) -> None:
        machine = self._machine

        def resume(result: object) -> None:
            if pending and machine.generation == generation:
                machine.schedule(partial(self._step, pending.pop(), generation, result))

        pending = [steps]
        try:
            wait = steps.send(result)
        except StopIteration as end:
            if machine.generation == generation:
                machine.is_repairing = False
                self._on_repaired(end.value and RejoinInfo(*end.value))
        except StorageError as exc:
            if machine.generation == generation:
                if not isinstance(exc, CorruptionError):
                    raise
                self._world.trace(machine.name, f"exits: {exc}")
                reason = (
                    "the limit" if "replace its disk" in f"{exc}" else "an obstacle"
                )
                self._world.counters[f"repairs: given up at {reason}"] += 1
                machine.is_repairing = False
                machine.end_process()
        else:
            if machine.generation == generation:
                wait.begin(resume)

    # ----- Host

    def unix_time(self) -> float:
        return self._machine.unix_time()

    @contextmanager
    def open_log(self) -> Iterator[Wal]:
        machine, generation = self._machine, self._machine.generation
        if machine.disk.is_set_aside:
            raise CorruptionError("its files are missing")
        machine.wal = wal = SimulatedWal(b"", machine.disk, lambda: None)
        try:
            yield wal
        finally:
            if machine.generation == generation:  # A dead process closes nothing.
                wal.close()

    def open_backend(self) -> Backend:
        return SimulatedBackend(KEYSPACES, self._machine.disk)

    async def sleep(self, time_s: float) -> None:
        await Suspension(
            lambda resume: self._machine.schedule(partial(resume, None), time_s)
        )

    async def ask(self, urls: Collection[str]) -> list[PeerStatus]:
        machine, network = self._machine, self._network
        machine.knows_old_log = machine.has_old_log
        if responses := machine.delayed_responses:
            machine.delayed_responses = []
            return responses
        responses = []
        for peer in self._peers():
            if peer.url in urls and not network.chance(self._world.profile.loss):
                answer = peer.respond(STATUS_REQUEST)
                responses += filter(None, [decode_peer_status(answer)])
        # A peer that does not respond holds up the others' responses.
        await self.sleep(0.01 if len(responses) == len(urls) else ASK_TIMEOUT_S)
        return responses

    async def fetch(self, source: PeerStatus, copy: BackendCopy) -> None:
        machine, targets = self._machine, self._network.copying

        def begin(resume: Resume) -> None:
            receiver = _Receiver(copy, resume)
            targets[machine.member_id] = SnapshotTarget(machine.schedule, receiver)
            machine.schedule(receiver.time_out, OFFER_TIMEOUT_S)
            calls = PeerCalls(self.clock, self._send, machine.random.getrandbits(64))
            calls.call(source.member_id, COPY, b"", OFFER_TIMEOUT_S, lambda _: None)

        error = await Suspension(begin)
        del targets[machine.member_id]
        if error:
            raise TransportError(error)

    def _send(self, to: int, payload: bytes) -> bool:
        sender = self._machine.member_id
        for peer in self._peers():
            if peer.member_id == to:
                receive = partial(peer.receive_call, sender, payload)
                peer.schedule(receive, self._network.delay((sender, to)))
        return True

    def _peers(self) -> list[Machine]:
        """Return the running members that can be reached in both directions."""
        own, is_cut = self._machine.member_id, self._network.is_cut
        return [
            peer
            for peer in self._machine.machines
            if peer.up and not peer.frozen
            if not is_cut((own, peer.member_id)) and not is_cut((peer.member_id, own))
        ]


@dataclass
class _Receiver:
    """Passes a transfer to a ``BackendCopy``, and reports its error, or ""."""

    _copy: BackendCopy
    _done: Resume
    _has_offer: bool = False

    def time_out(self) -> None:
        if not self._has_offer:
            self._done("it sent nothing")

    def accept_offer(self, sender: int, offer: bytes) -> IncomingSnapshot:
        if self._has_offer:
            raise TransportError("this member is already receiving a snapshot")
        self._has_offer = True
        try:
            return self._copy.accept_offer(sender, offer)
        except RevstoreError as exc:
            self._done(f"{exc}")
            raise

    def finish_receiving(self, incoming: IncomingSnapshot) -> bool:
        self._done("")
        return self._copy.finish_receiving(incoming)

    def discard(self, incoming: IncomingSnapshot) -> None:
        self._copy.discard(incoming)
        self._done("the transfer broke")
