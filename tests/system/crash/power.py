"""Cut a member's power at every write boundary of a seeded run.

The real replica, store, WAL and backend run under the virtual shell. The seed decides
how syncs, proposals, applies, flushes, purges and compactions interleave. Before each
WAL disk operation and after each backend write, a clone loses power. It must reopen
with a prefix of the proposals that includes every acknowledged one. Occasionally the
clone also loses power during recovery, or the main run resumes from the state left by a
power cut.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

from revstore.errors import ApiError, StorageError
from revstore.types import ApplyResult
from revstore_conformance.simulated_disk import Operation
from revstore_member.replica.settings import PluginChoice
from revstore_member.state.mvcc.store import Store
from revstore_wal.options import SegmentOptions
from tests.support.members.virtual_shell import VirtualShell
from tests.system.crash.disk import BACKEND, LOG, Machine, Plugins
from tests.system.crash.model import REQUESTS, Model, summarize_recent
from tests.system.crash.workload import Op, Workload

SEGMENT_BYTES = (1000, 2500, 6000)
ACTIONS = 130


class Member:
    """A member running on a simulated machine."""

    def __init__(
        self, machine: Machine, plugins: Plugins, settings: dict[str, Any]
    ) -> None:
        self.machine = machine
        plugins.machine = machine
        self.shell = VirtualShell()
        self.shell.open(
            machine.directory,
            backend=BACKEND,
            wal=PluginChoice(LOG),
            plugins=plugins.manager,
            **settings,
        )

    def serve(self) -> None:
        """Replay the log until the member can serve requests."""
        shell = self.shell
        shell.settle()
        for _ in range(3):
            if not shell.replica.is_leader and not shell.replica.stopped:
                shell.replica.tick()
                shell.settle()
        assert shell.replica.failure is None, shell.replica.failure
        assert shell.replica.is_leader

    @property
    def store(self) -> Store:
        """The member's store."""
        return self.shell.replica.store

    def propose(self, op: Op) -> list[ApplyResult | ApiError]:
        """Propose a request and return a list that will receive its result."""
        results: list[ApplyResult | ApiError] = []
        request = REQUESTS[op.tag].FromString(op.payload)
        self.shell.replica.propose(op.tag, op.payload, request, results.append)
        return results

    def crash(self) -> None:
        """Stop the member, ignoring any further writes."""
        self.machine.files.before = None
        self.machine.engine.on_change = None
        assert self.shell.member is not None
        replica, directory = self.shell.member
        replica.stop()
        self.shell.thread_work.clear()
        parts = (replica.store, replica.wal, replica.backend, directory)
        for part in parts:
            with suppress(StorageError):
                part.close()


class PowerRun:
    """One run; ``points`` counts the power cuts whose outcome was checked."""

    def __init__(self, kind: str, workdir: Path, seed: int, consensus: str) -> None:
        self._random = Random(seed)
        self._seed = seed
        self._cut_random = Random(seed + 1)
        self._settings = {
            "snapshot_count": self._random.choice((6, 15, 40)),
            "catchup_entries": self._random.choice((0, 1, 8)),
            "compaction_batch_limit": self._random.choice((2, 30)),
            "compaction_sleep_s": 0.0,
            "flush_interval_s": 1.0,
            "consensus": PluginChoice(consensus),
        }
        options = SegmentOptions(
            segment_bytes=self._random.choice(SEGMENT_BYTES),
            tail_bytes_max=1500,
            sample_bytes=700,
            zero_bytes=2000,
        )
        self._plugins = Plugins(kind)
        machine = Machine(kind, workdir, options)
        self._member = Member(machine, self._plugins, self._settings)
        self._model = Model()
        self._workload = Workload(self._random, 0, 1)
        self._ops: list[Op] = []
        self._results: list[list[ApplyResult | ApiError]] = []
        self._states = [summarize_recent(self._model.store)]
        """Item n is the expected state after n proposals."""
        self._failure: Exception | None = None
        self.points = 0
        self.purged = 0
        self.torn = 0
        self.replayed = 0
        """Number of cuts that left the backend behind the log."""

    def run(self, points: int) -> None:
        """Run up to ``ACTIONS`` actions or ``points`` cuts, reopening periodically."""
        try:
            self._arm()
            self._member.serve()
            for number in range(ACTIONS):
                self._act()
                if self.points >= points:
                    break
                if number % 60 == 59:
                    self._reopen()
        except Exception as error:
            # The WAL mistakes an assertion failure in a hook for a disk failure.
            cause = self._failure or error
            raise AssertionError(f"seed {self._seed}: {cause}") from cause
        finally:
            self._member.crash()
            self._member.machine.clean_up()
            self._model.close()

    def _arm(self) -> None:
        machine = self._member.machine
        machine.files.before = lambda operation: self._cut(f"before {operation}")
        machine.engine.on_change = lambda: self._cut("after a backend write")

    def _act(self) -> None:
        shell, draw = self._member.shell, self._random.random()
        if draw < 0.45:
            self._propose()
        elif draw < 0.60:
            shell.replica.pump()
        elif draw < 0.82:
            shell.replica.wal.sync()
            shell.replica.pump()
        elif draw < 0.88:
            # Flushes are slow, so entries are applied while one is pending.
            shell.run_thread_work()
        else:
            shell.clock.time += self._random.choice((0.01, 0.15))
            shell.replica.tick()
            shell.run_due()
        assert shell.replica.failure is None, shell.replica.failure

    def _propose(self) -> None:
        model = self._model
        op = self._workload.next(model.revision, model.store.compact_revision)
        model.apply(op.tag, op.payload)
        self._ops.append(op)
        self._states.append(summarize_recent(model.store))
        if len(self._ops) % 20 == 0:
            model.finish_compaction()
        self._results.append(self._member.propose(op))

    def _acknowledged(self) -> int:
        """Count the acknowledged proposals, which must be a successful prefix."""
        completed = [bool(results) for results in self._results]
        number = completed.index(False) if False in completed else len(completed)
        assert not any(completed[number:]), "acknowledged out of order"
        for results in self._results[:number]:
            assert isinstance(results[0], ApplyResult), results
        return number

    def _cut(self, where: str) -> None:
        try:
            self._cut_and_check(where)
        except Exception as error:
            self._failure = self._failure or error
            raise

    def _cut_and_check(self, where: str) -> None:
        random = self._cut_random
        acknowledged = self._acknowledged()
        clone = self._member.machine.power_cut(random)
        self.points += 1
        nested: list[Machine] = []
        if random.random() < 0.25:
            _cut_at(clone, random.randint(1, 6), random, nested)
        self._check(clone, acknowledged, where)
        for machine in nested:
            self.points += 1
            self._check(machine, acknowledged, f"while recovering from a cut {where}")
        clone.clean_up()

    def _check(self, machine: Machine, acknowledged: int, where: str) -> None:
        """Open a member on the machine and verify its state."""
        with _must_open(where):
            member = Member(machine, self._plugins, self._settings)
        second_cut: Machine | None = None
        try:
            wal = member.shell.replica.wal
            torn = wal.recovery().truncated_bytes > 0
            self.torn += torn
            self.purged += wal.first_index() > 1
            self.replayed += member.store.applied_index < wal.last_index() - 1
            with _must_open(where):
                member.serve()
            self._recovered_count(member, acknowledged, where)
            revision = member.store.revision
            results = member.shell.put(b"0/after", b"")
            member.shell.settle()
            assert results == [ApplyResult(revision + 1)], (where, results)
            if torn or self._cut_random.random() < 0.1:
                second_cut = machine.power_cut(self._cut_random)
        finally:
            member.crash()
            machine.engine.clean_up()
        if second_cut is not None:
            self.points += 1
            self._check_again(second_cut, revision + 1, f"second cut, {where}")

    def _check_again(self, machine: Machine, revision: int, where: str) -> None:
        """Verify that a write made after recovery survives another cut."""
        with _must_open(where):
            member = Member(machine, self._plugins, self._settings)
        try:
            with _must_open(where):
                member.serve()
            assert member.store.revision == revision, where
            assert member.store.get(b"0/after") is not None, where
        finally:
            member.crash()
            machine.clean_up()

    def _recovered_count(self, member: Member, acknowledged: int, where: str) -> int:
        """Return how many proposals the member recovered."""
        actual = summarize_recent(member.store)
        for number in range(acknowledged, len(self._states)):
            if self._states[number] == actual:
                return number
        same_revision = [
            state for state in self._states if state.revision == actual.revision
        ]
        raise AssertionError(
            f"{where}: after {acknowledged} of {len(self._ops)} proposals were "
            f"acknowledged (revision {self._states[acknowledged].revision})\n"
            f"found    {actual}\nexpected one of {same_revision}"
        )

    def _reopen(self) -> None:
        """Simulate a shutdown, kill or power cut, then resume from what survives."""
        draw, old = self._random.random(), self._member
        acknowledged = self._acknowledged()
        machine = old.machine
        if draw < 0.3:
            old.shell.settle()
            acknowledged = self._acknowledged()
            assert acknowledged == len(self._ops)
            old.shell.close()
            after = machine.killed()
        elif draw < 0.6:
            after = machine.killed()
            old.crash()
        else:
            after = machine.power_cut(self._random)
            old.crash()
        machine.files.before = None
        machine.clean_up()
        for number, results in enumerate(self._results):
            results[:] = [ApplyResult(0)] if number < acknowledged else []
        self._member = Member(after, self._plugins, self._settings)
        self._arm()
        self._member.serve()
        recovered = self._recovered_count(self._member, acknowledged, "reopening")
        self._rewind(recovered)

    def _rewind(self, recovered: int) -> None:
        """Drop the unacknowledged proposals that were lost."""
        del self._ops[recovered:]
        del self._states[recovered + 1 :]
        del self._results[recovered:]
        for results in self._results:
            results[:] = [ApplyResult(0)]
        self._model.close()
        self._model = Model()
        for number, op in enumerate(self._ops):
            self._model.apply(op.tag, op.payload)
            if number % 20 == 19:
                self._model.finish_compaction()
        self._workload = Workload(self._random, 0, self._workload.run + 1)


@contextmanager
def _must_open(where: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise AssertionError(f"{where}: failed to open: {error}") from error


def _cut_at(clone: Machine, number: int, random: Random, clones: list[Machine]) -> None:
    """Cut a machine's power ``number`` operations from now."""
    operations = count(1)

    def before(operation: Operation) -> None:
        if next(operations) == number:
            clones.append(clone.power_cut(random))

    clone.files.before = before
