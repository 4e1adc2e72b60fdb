"""No call to the hub does more than a step's work, however many watchers there are."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from revstore_member.state.watch.registry import Registry
from tests.plugins.member.state.watch.support import Member, create

COUNT = 120
WORK_MAX = 40
"""Responses and changes of state in one call."""

SHAPES = {
    "one key": lambda number, **fields: create(b"k", **fields),
    "ranges": lambda number, **fields: create(b"a", b"z%d" % number, **fields),
    "open ranges": lambda number, **fields: create(b"a%d" % number, b"\0", **fields),
}


class Crowd:
    """Many watchers of the key ``k``, and a check on the work of each call."""

    def __init__(self, shape: str, streams: int, detach: Mock) -> None:
        self.member = Member(
            at_once_watchers_max=8,
            step_watchers=4,
            step_matches=8,
            step_responses=4,
            chunk_watchers=8,
            queued_events_max=3,
            notify_interval_s=10.0,
        )
        self._shape = SHAPES[shape]
        self._detach = detach
        opened = [self.member.open() for _ in range(streams)]
        self.streams, self.sinks = zip(*opened, strict=True)

    def watch(self, **fields: object) -> None:
        for number in range(COUNT):
            stream = self.streams[number % len(self.streams)]
            stream.create(self._shape(number, **fields))
        self.take()

    def bounded(self, action: Callable[[], object]) -> object:
        before = self._work()
        result = action()
        assert self._work() - before <= WORK_MAX
        return result

    def _work(self) -> int:
        return self._detach.call_count + sum(len(s.responses) for s in self.sinks)

    def run(self) -> None:
        while self.bounded(self.member.step):
            pass

    def put(self) -> None:
        self.bounded(lambda: self.member.put(b"k"))

    def take(self) -> list[list[int]]:
        """Return the header revisions of each watcher's new responses."""
        found: dict[tuple[int, int], list[int]] = {}
        for number, sink in enumerate(self.sinks):
            for response in sink.take():
                revisions = found.setdefault((number, response.watch_id), [])
                revisions.append(response.header.revision)
        return list(found.values())


@pytest.fixture(params=[*((shape, 1) for shape in SHAPES), ("one key", 30)], ids=str)
def crowd(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Crowd:
    detach = Mock(wraps=Registry._detach)
    monkeypatch.setattr(Registry, "_detach", lambda *args: detach(*args))
    return Crowd(*request.param, detach)


@pytest.mark.parametrize("puts", [1, 3, 6])
def test_events(crowd: Crowd, puts: int) -> None:
    """Each watcher gets one response per revision, even if the queue overflows."""
    crowd.watch()
    for _ in range(puts):
        crowd.put()
        crowd.bounded(crowd.member.step)
    crowd.run()
    assert crowd.take() == [list(range(2, 2 + puts))] * COUNT


def test_future_start(crowd: Crowd) -> None:
    """Watchers that wait for the same revision all start there."""
    crowd.watch(start=3)
    crowd.put()
    crowd.put()
    crowd.run()
    assert crowd.take() == [[3]] * COUNT


def test_snapshot(crowd: Crowd) -> None:
    """After a gap, the watchers catch up from the history."""
    crowd.watch()
    crowd.member.store.write([(b"k", b"")])
    crowd.member.store.drain_events()
    crowd.bounded(crowd.member.hub.resync)
    crowd.put()
    crowd.run()
    assert crowd.take() == [[2, 3]] * COUNT


def test_progress_notifications(crowd: Crowd) -> None:
    """Each idle watcher is notified once per interval."""
    crowd.watch(progress_notify=True)
    for _ in range(2):
        crowd.bounded(lambda: crowd.member.tick(12.0))
        crowd.run()
        assert crowd.take() == [[1]] * COUNT


def test_close(crowd: Crowd) -> None:
    """Closed streams get nothing, although their watchers are removed in steps."""
    crowd.watch()
    crowd.bounded(lambda: [stream.close() for stream in crowd.streams])
    crowd.put()
    crowd.run()
    assert crowd.take() == []
    assert crowd.member.hub.watcher_count == 0


@pytest.mark.parametrize("is_compacted", [False, True])
def test_full_streams(crowd: Crowd, is_compacted: bool) -> None:
    """Blocked watchers resume when their streams drain, or learn of a compaction."""
    crowd.watch()
    for sink in crowd.sinks:
        sink.capacity = 0
    crowd.put()
    crowd.put()
    crowd.run()
    if is_compacted:
        crowd.member.store.compact(3)
    for sink in crowd.sinks:
        sink.capacity = None
    crowd.bounded(lambda: [stream.on_writable() for stream in crowd.streams])
    crowd.run()
    assert crowd.take() == [[0] if is_compacted else [2, 3]] * COUNT


def test_review(crowd: Crowd) -> None:
    """A watcher that a review cancels gets no later event."""
    crowd.watch()

    def review_all() -> None:
        for stream in crowd.streams:
            crowd.member.hub.review(stream, lambda w: w.stream.cancel(w.watch_id))

    crowd.bounded(review_all)
    crowd.put()
    crowd.run()
    responses = [response for sink in crowd.sinks for response in sink.take()]
    assert [response.canceled for response in responses] == [True] * COUNT
