"""A hub over a store, with manually controlled stream capacity."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import cast

from revstore.common.steps import Steps
from revstore.proto import rpc_pb2
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import KEYSPACES
from revstore.state.watch.hub import WatchHub, WatchOptions
from revstore.state.watch.stream import WatchStream
from revstore.types import Event
from revstore_memory.backend import MemoryBackend
from tests.support.clock import ManualClock

Op = tuple[bytes, bytes | None]
"""Key and new value; None deletes."""


class History(Store):
    """A store that holds the history for the hub."""

    def __init__(self) -> None:
        super().__init__(MemoryBackend(KEYSPACES))
        self.log: list[Event] = []
        self.reads = 0

    def write(self, ops: Sequence[Op]) -> None:
        txn = self.begin()
        for key, value in ops:
            if value is None:
                txn.delete_range(key)
            else:
                txn.put(key, value, 0)
        txn.commit()
        if len(self.log) % 3 == 0:
            self.flush()

    def drain_events(self) -> list[Event]:
        drained = super().drain_events()
        self.log += drained
        return drained

    def read_events(
        self, first_revision: int, limit_revisions: int, limit_bytes: int
    ) -> Steps[tuple[list[Event], int]]:
        self.reads += 1
        return super().read_events(first_revision, limit_revisions, limit_bytes)

    def compact(self, revision: int) -> None:
        super().compact(revision)
        while self.compaction_pending():
            self.flush()
            self.compaction_step()


class Sink:
    """Records responses; accepts up to ``room`` of them, or any number if None."""

    def __init__(self, room: int | None = None) -> None:
        self.room = room
        self.got: list[tuple[int, rpc_pb2.WatchResponse]] = []
        self.taken = 0
        self.bytes_sent: list[bytes] = []

    def send(self, header_revision: int, body: bytes) -> None:
        self.bytes_sent.append(body)
        self.got.append((header_revision, rpc_pb2.WatchResponse.FromString(body)))

    def writable(self) -> bool:
        return self.room is None or len(self.got) - self.taken < self.room

    def take(self) -> list[rpc_pb2.WatchResponse]:
        """The responses since the last call."""
        return [response for _, response in self.take_with_headers()]

    def take_with_headers(self) -> list[tuple[int, rpc_pb2.WatchResponse]]:
        """Like ``take``, but include the header revisions."""
        taken = self.got[self.taken :]
        self.taken = len(self.got)
        return taken


class Member:
    """A store and its hub, driven as a shell would drive them."""

    def __init__(
        self, history: History, options: WatchOptions | None = None, seed: int = 1
    ) -> None:
        self.history = history
        self.clock = ManualClock()
        self.hub = WatchHub(history, self.clock, options, random=Random(seed))
        self.woken = 0
        self.hub.on_work = self._wake

    def _wake(self) -> None:
        self.woken += 1

    def write(self, *ops: Op) -> None:
        """Apply a transaction and notify the hub."""
        self.history.write(ops)
        self.notify()

    def put(self, key: bytes, value: bytes = b"") -> None:
        self.write((key, value))

    def delete(self, key: bytes) -> None:
        self.write((key, None))

    def notify(self) -> None:
        """Notify the hub of all writes since the last call."""
        self.hub.notify(self.history.drain_events())

    def run(self) -> int:
        """Let the hub catch up; returns the number of steps."""
        steps = 1
        while self.hub.step():
            steps += 1
            assert steps < 10_000, "the hub never comes to an end"
        return steps

    def open(self, room: int | None = None) -> tuple[WatchStream, Sink]:
        sink = Sink(room)
        return self.hub.open_stream(sink), sink


MakeMember = Callable[..., Member]


def create(
    key: bytes,
    end: bytes = b"",
    start: int = 0,
    *,
    watch_id: int = 0,
    prev_kv: bool = False,
    fragment: bool = False,
    progress_notify: bool = False,
    filters: Sequence[int] = (),
) -> rpc_pb2.WatchCreateRequest:
    """A create request."""
    return rpc_pb2.WatchCreateRequest(
        key=key,
        range_end=end,
        start_revision=start,
        watch_id=watch_id,
        prev_kv=prev_kv,
        fragment=fragment,
        progress_notify=progress_notify,
        filters=cast("list[rpc_pb2.WatchCreateRequest.FilterType]", list(filters)),
    )


def summarize(responses: Sequence[rpc_pb2.WatchResponse]) -> list[str]:
    """Summarize responses as ``created``, ``canceled``, ``k@5`` or ``-k@6``."""
    words = []
    for response in responses:
        parts = []
        if response.watch_id:
            parts.append(f"#{response.watch_id}")
        if response.created:
            parts.append("created")
        if response.canceled:
            parts.append("canceled")
        if response.compact_revision:
            parts.append(f"compacted@{response.compact_revision}")
        if response.cancel_reason:
            parts.append(f"({response.cancel_reason})")
        for event in response.events:
            sign = "-" if event.type == event.DELETE else ""
            parts.append(f"{sign}{event.kv.key.decode()}@{event.kv.mod_revision}")
        if response.fragment:
            parts.append("...")
        words.append(" ".join(parts) or "progress")
    return words
