"""A watch hub backed by a store, with manually controlled stream capacity."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from revstore.common.steps import Steps
from revstore.proto import rpc_pb2
from revstore.types import Event
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.stream import WatchStream
from revstore_memory.backend import MemoryBackend
from tests.support.clock import ManualClock
from tests.support.members.watch_sink import Sink

Op = tuple[bytes, bytes | None]
"""A key and its new value, or None to delete it."""
NOPUT = rpc_pb2.WatchCreateRequest.NOPUT
NODELETE = rpc_pb2.WatchCreateRequest.NODELETE


class RecordingStore(Store):
    """A store that logs every event and counts history reads."""

    def __init__(self) -> None:
        super().__init__(MemoryBackend(KEYSPACES))
        self.log: list[Event] = []
        self.reads = 0

    def write(self, ops: Sequence[Op]) -> None:
        txn = self.begin()
        for key, value in ops:
            if value is None:
                txn.delete_key(key)
            else:
                txn.put(key, value, 0)
        txn.commit()
        if len(self.log) % 3 == 0:
            self.flushes.flush()

    def drain_events(self) -> list[Event]:
        drained = super().drain_events()
        self.log += drained
        return drained

    def read_events(self, *limits: int, **selection) -> Steps[tuple[list[Event], int]]:
        self.reads += 1
        return super().read_events(*limits, **selection)

    def compact(self, revision: int) -> None:
        super().compact(revision)
        # A watcher's read may hold a pin, so the rest is left to the next compaction.
        self.flushes.flush()
        while self.compaction_step():
            pass
        self.flushes.flush()


class Member:
    """A store and its hub, driven as a shell would drive them."""

    def __init__(self, seed: int = 1, **options: Any) -> None:
        self.store, self.clock = RecordingStore(), ManualClock()
        settings = WatchOptions(**options)
        self.hub = WatchHub(self.store, self.clock, settings, random=Random(seed))
        self.wakeups = 0
        self.jobs = []
        self.offload = None
        self.hub.work_added.add(self._wake)

    def use_jobs(self) -> None:
        """Let reads of the flushed history wait for ``run_job``."""
        self.offload = lambda job, done: self.jobs.extend((job.run, done))

    def step(self) -> bool:
        return self.hub.step(self.offload)

    def run_job(self) -> bool:
        """Run a job or report its end; return False if there is none."""
        if not self.jobs:
            return False
        self.jobs.pop(0)()
        return True

    def _wake(self) -> None:
        self.wakeups += 1

    def write(self, *ops: Op) -> None:
        """Apply a transaction and notify the hub."""
        self.store.write(ops)
        self.notify()

    def put(self, key: bytes, value: bytes = b"", times: int = 1) -> None:
        for _ in range(times):
            self.write((key, value))

    def delete(self, key: bytes) -> None:
        self.write((key, None))

    def notify(self) -> None:
        """Notify the hub of all writes since the last call."""
        self.hub.notify(self.store.drain_events())

    def run(self) -> int:
        """Let the hub catch up, and return the number of steps it took."""
        steps = 1
        while self.step() or self.run_job():
            steps += 1
            assert steps < 10_000, "the hub did not finish"
        return steps

    def tick(self, seconds: float) -> None:
        self.clock.time += seconds
        self.hub.tick()

    def open(
        self, *requests: rpc_pb2.WatchCreateRequest, capacity: int | None = None
    ) -> tuple[WatchStream, Sink]:
        stream = WatchStream(self.hub, sink := Sink(capacity))
        for request in requests:
            stream.create(request)
        return stream, sink


def create(
    key: bytes, end: bytes = b"", start: int = 0, **fields: Any
) -> rpc_pb2.WatchCreateRequest:
    return rpc_pb2.WatchCreateRequest(
        key=key, range_end=end, start_revision=start, **fields
    )
