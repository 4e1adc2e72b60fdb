"""A shell on a virtual clock. Tests advance the clock and run all callbacks."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from random import Random
from typing import Any, TypeVar

from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore_member.replica.mode import MANUAL
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup.member import OpenMember, close_member, open_member
from revstore_member.replica.startup.start import Start
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.requests import Tag
from tests.support.clock import ManualClock

T = TypeVar("T")


def outcome_of(work: Callable[[], T]) -> T | Exception:
    try:
        return work()
    except Exception as exc:
        return exc


class VirtualShell:
    """A ``Shell`` that runs callbacks only when the test asks it to."""

    def __init__(self, path: Path = Path()) -> None:
        self.path = path
        self.clock = ManualClock()
        self.thread_work: deque[Callable[[], None]] = deque()
        self._scheduled: list[tuple[float, int, Callable[[], None]]] = []
        self.thread_calls: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self.awaits_policies = True
        self._number = 0
        self.member: OpenMember | None = None

    def serve(self, **settings: Any) -> Replica:
        """Open a member in ``path`` and replay its log."""
        replica = self.open(self.path, **settings)
        self.settle()
        return replica

    def open(self, path: Path, **settings: Any) -> Replica:
        """Open a member without replaying its log."""
        backend = settings.pop("backend", "memory")
        plugins = settings.pop("plugins", None) or PluginManager({})
        seed = settings.pop("seed", 7)
        unix_time = settings.pop("unix_time", 1.0)
        joining = settings.pop("joining", None)
        mode = settings.pop("mode", MANUAL)
        member_settings = MemberSettings(
            data_dir=path, backend=PluginChoice(backend), **settings
        )
        start = Start(random=Random(seed), unix_time=unix_time, joining=joining)
        self.member = open_member(
            member_settings,
            plugins,
            self,
            start,
            threaded=False,
            mode=mode,
        )
        return self.member.replica

    @property
    def replica(self) -> Replica:
        assert self.member is not None
        return self.member.replica

    def request_pump(self) -> None:
        """Do nothing; tests call ``pump`` themselves."""

    wake = request_pump

    def call_from_thread(self, work: Callable[[], None]) -> None:
        self.thread_calls.put(work)

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        self._number += 1
        heapq.heappush(self._scheduled, (self.clock.time + delay_s, self._number, work))

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        self.thread_work.append(lambda: done(outcome_of(work)))

    def run_in_reader(self, work: Callable[[], T], done: Callable[[Any], None]) -> None:
        self.schedule(lambda: done(outcome_of(work)))

    def run_thread_work(self) -> None:
        while self.thread_work:
            self.thread_work.popleft()()

    @property
    def has_scheduled(self) -> bool:
        return bool(self._scheduled)

    def run_next(self) -> None:
        heapq.heappop(self._scheduled)[2]()

    def run_iteration(self) -> None:
        """Run the callbacks that are due, but not those that they schedule."""
        for _ in range(sum(due <= self.clock.time for due, _, _ in self._scheduled)):
            self.run_next()

    def run_due(self) -> None:
        while self._scheduled and self._scheduled[0][0] <= self.clock.time:
            heapq.heappop(self._scheduled)[2]()

    def settle(self) -> None:
        """Sync, apply and complete all requests."""
        for _ in range(4):
            self.sync()
            self.run_thread_work()
            self.run_due()
            self.run_policies()

    def run_policies(self) -> None:
        """Serve the policies' threads until all have answered, unless one is to hang."""
        queues = self.replica.policies.queues if self.replica.policies else ()
        while not self.thread_calls.empty() or (
            self.awaits_policies and any(q._idle_ticks is not None for q in queues)
        ):
            self.thread_calls.get()()
            self.run_due()

    def advance(self, seconds: float) -> None:
        """Advance the clock one heartbeat at a time, settling after each."""
        step = self.replica.settings.heartbeat_s
        for _ in range(round(seconds / step)):
            self.clock.time += step
            self.replica.tick()
            self.settle()

    def sync(self) -> None:
        """Append, sync and apply queued proposals, without running callbacks."""
        self.replica.pump()
        if not self.replica.stopped:
            self.replica.wal.sync()
        self.replica.pump()

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> list[Any]:
        request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
        return self.propose(Tag.PUT, request)

    def propose(self, tag: Tag, request: Any) -> list[Any]:
        """Propose a request and return a list that will receive its result."""
        results: list[Any] = []
        payload = request.SerializeToString()
        self.replica.propose(tag, payload, PARSERS[tag](payload), results.append)
        return results

    def wait(self, results: list[Any]) -> Any:
        """Settle and return a proposal's result."""
        self.settle()
        (result,) = results
        return result

    def close(self) -> None:
        if self.member is not None:
            self.run_thread_work()
            close_member(self.member)
            self.member = None

    def crash(self) -> None:
        """Close the member without flushing or syncing."""
        assert self.member is not None
        replica, directory = self.member
        replica.stop()
        self.thread_work.clear()
        replica.store.close()
        replica.wal.close()
        replica.backend.close()
        directory.close()
        self.member = None
