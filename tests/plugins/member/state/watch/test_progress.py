"""Progress notifications: on request, and periodically for idle watchers."""

from __future__ import annotations

import pytest

from tests.plugins.member.state.watch.support import Member, create


def test_no_progress_without_watchers(member: Member) -> None:
    """As in etcd; a client whose watch was rejected would resume too late otherwise."""
    member.put(b"a")
    stream, sink = member.open()
    stream.progress()
    stream.create(create(b"a", start=2))
    member.run()
    assert sink.read() == ["created", "a@2"]


@pytest.mark.parametrize("is_compacted", [False, True])
def test_progress_ends_with_the_last_watcher(member: Member, is_compacted) -> None:
    """A watcher that is canceled while it lags is not reported as caught up."""
    member.put(b"a", times=3)
    stream, sink = member.open(create(b"a", start=2))
    stream.progress()
    if is_compacted:
        member.store.compact(4)
    else:
        stream.cancel(0)
    member.run()
    assert [response.watch_id for response in sink.take()] == [0, 0]


def test_progress_waits_for_history(member: Member) -> None:
    """Progress is deferred until all of the stream's watchers have caught up.

    etcd #15220: a progress notification overtook undelivered events.
    """
    member.put(b"a", times=3)
    stream, sink = member.open(create(b"a", start=2), create(b"b"))
    stream.progress()
    stream.progress()
    assert sink.read() == ["created", "#1 created"]
    member.run()
    assert sink.read() == ["a@2 a@3 a@4", "#-1"]
    assert sink.revisions[-1] == 4


def test_progress_is_sent_without_events(member: Member) -> None:
    """Progress is sent even if the history has no matching events.

    etcd #17507, #17557: a watcher without events never got a response.
    """
    member.put(b"a", times=3)
    stream, sink = member.open(create(b"z", start=2))
    stream.progress()
    member.run()
    assert sink.read() == ["created", "#-1"]


def test_progress_follows_blocked_events(member: Member) -> None:
    """A slow stream receives progress after its pending events."""
    stream, sink = member.open(create(b"a"), capacity=2)
    member.put(b"a", times=3)
    stream.progress()
    member.run()
    assert sink.read() == ["created", "a@2"]
    stream.on_writable()
    member.run()
    assert sink.read() == ["a@3", "a@4"]
    stream.on_writable()
    member.run()
    assert sink.read() == ["#-1"]
    assert sink.revisions[-1] == 4


def test_progress_waits_for_a_full_stream(member: Member) -> None:
    """Progress is not sent to a full stream, even if it is caught up."""
    stream, sink = member.open(create(b"a"), capacity=1)
    stream.progress()
    member.run()
    assert sink.read() == ["created"]
    wakeups = member.wakeups
    stream.on_writable()
    assert member.wakeups > wakeups
    member.run()
    assert sink.read() == ["#-1"]


def test_progress_waits_for_pending_events(member: Member) -> None:
    """Progress does not cover a write until it is delivered."""
    stream, sink = member.open(create(b"a"))
    member.store.write([(b"a", b"")])
    stream.progress()
    member.notify()
    assert sink.read() == ["created", "a@2", "#-1"]


def test_progress_waits_for_a_future_start(member: Member) -> None:
    """Progress is deferred so that a client never resumes before its start revision."""
    stream, sink = member.open(create(b"a", start=4))
    stream.progress()
    member.put(b"b")
    assert sink.read() == ["created"]
    member.put(b"b")
    assert sink.read() == ["#-1"]
    assert sink.revisions[-1] == 3


def test_canceling_last_lagging_watcher_releases_progress(member: Member) -> None:
    """Deferred progress is sent once the watcher that blocked it is canceled."""
    member.put(b"a")
    stream, sink = member.open(create(b"a", start=99), create(b"b"))
    stream.progress()
    wakeups = member.wakeups
    stream.cancel(0)
    assert member.wakeups > wakeups
    member.run()
    assert sink.read() == ["created", "#1 created", "canceled", "#-1"]


def test_closed_stream_is_forgotten(member: Member) -> None:
    """Closing a stream drops its deferred progress notification."""
    member.put(b"a")
    stream, sink = member.open(create(b"a", start=2))
    stream.progress()
    stream.close()
    member.run()
    assert len(sink.responses) == 1


def test_idle_watchers_get_progress() -> None:
    """With progress_notify, a watcher gets the current revision once per interval.

    The notification has the watcher's ID and is skipped if anything else was sent.
    """
    member = Member(notify_interval_s=100.0)
    assert member.hub.next_deadline() is None
    stream, sink = member.open()
    stream.create(create(b"a", progress_notify=True, watch_id=3))
    stream.create(create(b"a", watch_id=4))
    first = member.hub.next_deadline()
    assert first is not None
    assert 1100.0 <= first <= 1110.0
    member.put(b"b")
    member.clock.time = first - 0.001
    member.hub.tick()
    assert len(sink.take()) == 2
    member.clock.time = first
    member.hub.tick()
    assert (sink.read(), sink.revisions[-1]) == (["#3"], 2)
    member.put(b"a")
    second = member.hub.next_deadline()
    assert second is not None
    assert abs(second - first - (first - 1000.0)) < 1e-9
    member.clock.time = second
    member.hub.tick()
    assert sink.read() == ["#3 a@3", "#4 a@3"]
    member.tick(first - 1000.0)
    assert sink.read() == ["#3"]


def test_jitter_differs_between_streams() -> None:
    """Streams opened together are not all notified at the same time."""
    member = Member(notify_interval_s=100.0)
    periods = {member.open()[0].notify_period for _ in range(20)}
    assert len(periods) == 20
    assert all(100.0 <= period <= 110.0 for period in periods)


def test_no_periodic_progress_while_behind() -> None:
    """Watchers that are catching up, blocked or not yet started are not notified."""
    member = Member(notify_interval_s=100.0)
    member.put(b"a", times=3)
    _, behind_sink = member.open(create(b"a", start=2, progress_notify=True))
    _, blocked_sink = member.open(create(b"a", progress_notify=True), capacity=1)
    _, future_sink = member.open(create(b"a", start=99, progress_notify=True))
    _, late_sink = member.open(create(b"b", progress_notify=True))
    member.store.write([(b"c", b"")])
    member.tick(111)
    for sink in (behind_sink, blocked_sink, future_sink, late_sink):
        assert len(sink.responses) == 1
    member.notify()
    member.run()
    for _ in range(2):
        member.tick(111)
    assert behind_sink.read()[-1] == "progress"
    assert late_sink.read()[-1] == "progress"
    assert len(future_sink.responses) == len(blocked_sink.responses) == 1


def test_closed_streams_do_not_leak_deadlines() -> None:
    """Stream churn does not fill the deadline queue."""
    member = Member(notify_interval_s=100.0)
    for _ in range(1000):
        stream, _ = member.open(create(b"a", progress_notify=True))
        stream.close()
    assert len(member.hub._notify_due) < 100
    member.tick(111)
    assert member.hub.next_deadline() is None


def test_closing_during_a_tick_does_not_duplicate_deadlines() -> None:
    """A stream keeps a single timer when other streams close while being notified."""
    member = Member(notify_interval_s=100.0, notify_jitter=0.0)
    for _ in range(100):
        stream, sink = member.open(create(b"a", progress_notify=True))
        vars(sink)["send"] = lambda revision, body, stream=stream: stream.close()
    _, sink = member.open(create(b"a", progress_notify=True))
    member.tick(100)
    member.tick(1)
    assert sink.read() == ["created", "progress"]
