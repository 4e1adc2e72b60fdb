"""Progress notifications: on request, and periodically for idle watchers."""

from __future__ import annotations

from revstore.state.watch.hub import WatchOptions
from tests.watch.support import MakeMember, Member, create, summarize

NOTIFY = WatchOptions(notify_interval_s=100.0, notify_jitter=0.1)


# On request.


def test_progress_is_immediate_without_watchers(member: Member) -> None:
    """A stream without watchers misses nothing."""
    stream, sink = member.open()
    member.put(b"a")
    stream.progress()
    assert sink.got[0][0] == 2
    assert summarize(sink.take()) == ["#-1"]


def test_progress_waits_for_history(member: Member) -> None:
    """Progress is held until all of the stream's watchers have reached its revision.

    etcd 15220: progress overtook undelivered events.
    """
    for _ in range(3):
        member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"a", start=2))
    stream.create(create(b"b"))
    stream.progress()
    stream.progress()
    assert summarize(sink.take()) == ["created", "#1 created"]
    member.run()
    assert summarize(sink.take()) == ["a@2 a@3 a@4", "#-1"]
    assert sink.got[-1][0] == 4


def test_progress_is_sent_without_events(member: Member) -> None:
    """Progress is sent even if the history has no matching events.

    etcd 17507, 17557: a watcher without events never got a response.
    """
    for _ in range(3):
        member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"z", start=2))
    stream.progress()
    member.run()
    assert summarize(sink.take()) == ["created", "#-1"]


def test_progress_waits_for_room(member: Member) -> None:
    """A slow stream receives progress after its pending events."""
    stream, sink = member.open(room=2)
    stream.create(create(b"a"))
    for _ in range(3):
        member.put(b"a")
    stream.progress()
    member.run()
    assert summarize(sink.take()) == ["created", "a@2"]
    stream.on_writable()
    member.run()
    assert summarize(sink.take()) == ["a@3 a@4", "#-1"]
    assert sink.got[-1][0] == 4


def test_progress_waits_for_a_full_stream(member: Member) -> None:
    """Progress is not sent to a full stream, even if it is caught up."""
    stream, sink = member.open(room=1)
    stream.create(create(b"a"))
    stream.progress()
    member.run()
    assert summarize(sink.take()) == ["created"]
    woken = member.woken
    stream.on_writable()
    assert member.woken > woken
    member.run()
    assert summarize(sink.take()) == ["#-1"]


def test_progress_waits_for_pending_events(member: Member) -> None:
    """Progress does not cover a write until it is delivered."""
    stream, sink = member.open()
    stream.create(create(b"a"))
    member.history.write([(b"a", b"")])
    stream.progress()
    member.notify()
    assert summarize(sink.take()) == ["created", "a@2", "#-1"]


def test_progress_waits_for_a_future_start(member: Member) -> None:
    """An earlier progress revision would rewind a watcher that starts in the future."""
    stream, sink = member.open()
    stream.create(create(b"a", start=4))
    stream.progress()
    member.put(b"b")
    assert summarize(sink.take()) == ["created"]
    member.put(b"b")
    assert summarize(sink.take()) == ["#-1"]
    assert sink.got[-1][0] == 3


def test_canceling_last_lagging_watcher_releases_progress(member: Member) -> None:
    """Held progress is sent once the watcher that blocked it is canceled."""
    member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"a", start=99))
    stream.progress()
    woken = member.woken
    stream.cancel(0)
    assert member.woken > woken
    member.run()
    assert summarize(sink.take()) == ["created", "canceled", "#-1"]


def test_closed_stream_is_forgotten(member: Member) -> None:
    """Closing a stream drops its held progress notification."""
    member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"a", start=2))
    stream.progress()
    stream.close()
    member.run()
    assert len(sink.got) == 1


# Periodically.


def test_idle_watchers_get_progress(make_member: MakeMember) -> None:
    """With progress_notify, a watcher gets the current revision once per interval.

    The notification has the watcher's ID and is skipped if anything else was sent.
    """
    member = make_member(NOTIFY)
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
    assert [
        (rev, summarize([response])) for rev, response in sink.take_with_headers()
    ] == [(2, ["#3"])]
    member.put(b"a")
    second = member.hub.next_deadline()
    assert second is not None
    assert abs(second - first - (first - 1000.0)) < 1e-9
    member.clock.time = second
    member.hub.tick()
    assert summarize(sink.take()) == ["#3 a@3", "#4 a@3"]
    member.clock.time += first - 1000.0
    member.hub.tick()
    assert summarize(sink.take()) == ["#3"]


def test_jitter_differs_between_streams(make_member: MakeMember) -> None:
    """Streams opened together are not all notified at the same time."""
    member = make_member(NOTIFY)
    periods = {member.open()[0].notify_period for _ in range(20)}
    assert len(periods) == 20
    assert all(100.0 <= period <= 110.0 for period in periods)


def test_no_periodic_progress_while_behind(make_member: MakeMember) -> None:
    """Watchers that are catching up, blocked or not yet started are not notified."""
    member = make_member(NOTIFY)
    for _ in range(3):
        member.put(b"a")
    behind, behind_sink = member.open()
    behind.create(create(b"a", start=2, progress_notify=True))
    blocked, blocked_sink = member.open(room=1)
    blocked.create(create(b"a", progress_notify=True))
    future, future_sink = member.open()
    future.create(create(b"a", start=99, progress_notify=True))
    late, late_sink = member.open()
    late.create(create(b"b", progress_notify=True))
    member.history.write([(b"c", b"")])
    member.clock.time += 111
    member.hub.tick()
    for sink in (behind_sink, blocked_sink, future_sink, late_sink):
        assert len(sink.got) == 1
    member.notify()
    member.run()
    for _ in range(2):
        member.clock.time += 111
        member.hub.tick()
    assert summarize(behind_sink.take())[-1] == "progress"
    assert summarize(late_sink.take())[-1] == "progress"
    assert len(future_sink.got) == len(blocked_sink.got) == 1


def test_closed_streams_leave_no_deadline_behind(make_member: MakeMember) -> None:
    """Stream churn does not fill the deadline queue."""
    member = make_member(NOTIFY)
    for _ in range(1000):
        stream, _ = member.open()
        stream.create(create(b"a", progress_notify=True))
        stream.close()
    assert len(member.hub._notify_due) < 100
    member.clock.time += 111
    member.hub.tick()
    assert member.hub.next_deadline() is None
