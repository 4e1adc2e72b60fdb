"""After a delivery to many watchers, the next events wait and share a response."""

import pytest

from tests.core.watch.support import Member, create


def watched(watchers, **fields):
    member = Member(pause_responses=200, notify_interval_s=10.0)
    stream, sink = member.open(*[create(b"k")] * watchers)
    _, other = member.open(create(b"quiet", **fields))
    sink.take(), other.take()
    return member, stream, sink, other


@pytest.mark.parametrize(("watchers", "pause_s"), [(200, 0.004), (1500, 0.02)])
def test_events_of_a_pause_share_a_response(watchers, pause_s):
    """The first event is sent at once, and so is the first after a quiet pause."""
    member, _, sink, _ = watched(watchers)
    member.put(b"k", times=3)
    assert [len(response.events) for response in sink.take()] == [1] * watchers
    assert member.pauses == [pytest.approx(pause_s)]
    assert member.hub.delivering
    member.hub.end_pause()
    assert [len(response.events) for response in sink.take()] == [2] * watchers
    assert not member.hub.delivering
    member.hub.end_pause()
    member.put(b"k")
    assert len(sink.take()) == watchers


def test_few_watchers_never_wait():
    """Below the threshold, each revision is delivered as soon as it is applied."""
    member, _, sink, _ = watched(199)
    member.put(b"k", times=3)
    assert len(sink.take()) == 3 * 199
    assert not member.pauses


def test_progress_during_a_pause():
    """A progress request waits for the events, and notifications are not skipped."""
    member, stream, sink, other = watched(200, progress_notify=True)
    member.put(b"k", times=2)
    sink.take()
    stream.progress()
    member.tick(12.0)
    assert not sink.take()
    member.hub.end_pause()
    assert sink.read()[-2:] == ["#199 k@3", "#-1"]
    assert other.read() == ["progress"]
