"""The watch hub's responses, as seen by a client."""

from __future__ import annotations

from functools import partial

import pytest

from revstore.proto import rpc_pb2
from revstore.state.watch.hub import WatchOptions
from revstore.state.watch.stream import WatchStream
from tests.watch.support import MakeMember, Member, Sink, create, summarize

NOPUT = rpc_pb2.WatchCreateRequest.NOPUT
NODELETE = rpc_pb2.WatchCreateRequest.NODELETE
ALL = b"\0"


# Creating and cancelling.


def test_created_response_comes_first(member: Member) -> None:
    """Creation is confirmed immediately, before any event, at the current revision."""
    member.put(b"a")
    stream, sink = member.open()
    assert stream.create(create(b"a")) == 0
    member.put(b"a")
    assert [rev for rev, _ in sink.got] == [2, 3]
    assert summarize(sink.take()) == ["created", "a@3"]


def test_auto_ids_start_at_zero_and_skip_used_ids(member: Member) -> None:
    """By default, a watcher gets the smallest ID not yet used on its stream."""
    stream, sink = member.open()
    assert stream.create(create(b"a")) == 0
    assert stream.create(create(b"a", watch_id=1)) == 1
    assert stream.create(create(b"a")) == 2
    stream.cancel(0)
    assert stream.create(create(b"a")) == 3
    assert summarize(sink.take())[-2:] == ["canceled", "#3 created"]


def test_negative_ids_are_kept(member: Member) -> None:
    """A client may choose any nonzero ID, even a negative one (compare etcd 14239)."""
    stream, sink = member.open()
    assert stream.create(create(b"a", watch_id=-7)) == -7
    member.put(b"a")
    assert summarize(sink.take()) == ["#-7 created", "#-7 a@2"]


def test_duplicate_id_is_rejected(member: Member) -> None:
    """A duplicate is created and canceled with ID -1; the first watcher continues."""
    stream, sink = member.open()
    stream.create(create(b"a", watch_id=5))
    assert stream.create(create(b"a", watch_id=5)) is None
    member.put(b"a")
    assert summarize(sink.take()) == [
        "#5 created",
        "#-1 created canceled (mvcc: duplicate watch ID provided on the WatchStream)",
        "#5 a@2",
    ]


@pytest.mark.parametrize("end", [b"a", b"z"])
def test_empty_range_is_rejected(member: Member, end: bytes) -> None:
    """A range end at or below the key gives created and canceled with id -1."""
    stream, sink = member.open()
    assert stream.create(create(b"z", end)) is None
    assert summarize(sink.take()) == [
        "#-1 created canceled (mvcc: watcher range is empty)"
    ]
    assert not member.hub.active


def test_negative_start_is_rejected(member: Member) -> None:
    """etcd 20707: a negative start revision is reported as compacted, with id -1.

    etcd 3.4.23 creates the watcher (created, id 0) and then cancels it with
    compact_revision; current patches of 3.4 to 3.7 reject it like this.
    """
    stream, sink = member.open()
    assert stream.create(create(b"a", start=-1)) is None
    ((header, _),) = sink.got
    assert header == 1
    assert summarize(sink.take()) == [
        "#-1 created canceled (etcdserver: mvcc: required revision has been compacted)"
    ]


def test_compacted_start_is_created_then_canceled(member: Member) -> None:
    """The cancellation has the compact revision, but no header revision or reason."""
    for _ in range(5):
        member.put(b"a")
    member.history.compact(4)
    stream, sink = member.open()
    stream.create(create(b"a", start=3))
    member.run()
    assert [rev for rev, _ in sink.got] == [6, 0]
    assert summarize(sink.take()) == ["created", "canceled compacted@4"]
    assert not member.hub.active


def test_compact_revision_itself_can_be_watched(member: Member) -> None:
    """etcd 18089, 19179: a DELETE at the compact revision is delivered to a watcher
    that starts there; etcd up to 3.5.15 had dropped the tombstone."""
    member.put(b"a")
    member.put(b"b")
    member.delete(b"a")
    member.put(b"c")
    member.history.compact(4)
    stream, sink = member.open()
    stream.create(create(ALL, ALL, start=4))
    member.run()
    assert summarize(sink.take()) == ["created", "-a@4 c@5"]


def test_cancel_is_acknowledged_once(member: Member) -> None:
    """Canceling a known ID is confirmed at the current revision; others are ignored."""
    stream, sink = member.open()
    stream.create(create(b"a"))
    member.put(b"b")
    stream.cancel(0)
    stream.cancel(0)
    stream.cancel(9)
    member.put(b"a")
    assert [rev for rev, _ in sink.got] == [1, 2]
    assert summarize(sink.take()) == ["created", "canceled"]


def test_empty_key_means_the_key_zero(member: Member) -> None:
    """Without a key the single key of one zero byte is watched, as in etcd."""
    stream, sink = member.open()
    stream.create(create(b""))
    member.write((b"a", b""), (b"\0", b""))
    assert summarize(sink.take()) == ["created", "\0@2"]


# Events.


def test_one_response_per_batch_in_order(member: Member) -> None:
    """Events are ordered by revision, then by position in the transaction."""
    stream, sink = member.open()
    stream.create(create(b"a", b"c"))
    member.history.write([(b"b", b"1"), (b"x", b"1"), (b"a", b"1")])
    member.history.write([(b"b", None)])
    member.notify()
    assert summarize(sink.take()) == ["created", "b@2 a@2 -b@3"]


def test_open_ended_range(member: Member) -> None:
    """A range end of one zero byte has no upper bound."""
    stream, sink = member.open()
    stream.create(create(b"b", ALL))
    member.write((b"a", b""), (b"b", b""), (b"\xff\xff", b""))
    (_, response) = sink.take()
    assert [event.kv.key for event in response.events] == [b"b", b"\xff\xff"]


def test_delete_has_key_and_revision_only(member: Member) -> None:
    """The pair of a DELETE event carries nothing but key and mod_revision."""
    stream, sink = member.open()
    stream.create(create(b"a"))
    member.put(b"a", b"value")
    member.delete(b"a")
    pair = sink.take()[-1].events[0].kv
    assert (pair.key, pair.mod_revision) == (b"a", 3)
    assert [field.name for field, _ in pair.ListFields()] == ["key", "mod_revision"]


@pytest.mark.parametrize("live", [True, False])
@pytest.mark.parametrize(
    ("filters", "seen"),
    [
        ([NOPUT], ["-a@3"]),
        ([NODELETE], ["a@2 a@4"]),
        ([NOPUT, NODELETE], []),
        ([99], ["a@2 -a@3 a@4"]),
    ],
)
def test_filters(
    member: Member, live: bool, filters: list[int], seen: list[str]
) -> None:
    """NOPUT and NODELETE drop events; empty responses are not sent."""
    stream, sink = member.open()
    if live:
        stream.create(create(b"a", filters=filters))
    for value in (b"1", None, b"2"):
        member.history.write([(b"a", value)])
    member.notify()
    if not live:
        stream.create(create(b"a", start=1, filters=filters))
        member.run()
    assert summarize(sink.take()) == ["created", *seen]


@pytest.mark.parametrize("live", [True, False])
def test_previous_pairs(member: Member, live: bool) -> None:
    """prev_kv is the pair before the change; a creation has none."""
    stream, sink = member.open()
    if live:
        stream.create(create(b"a", prev_kv=True))
        stream.create(create(b"a"))
    for value in (b"1", b"2", None, b"3"):
        member.history.write([(b"a", value)])
    member.notify()
    if not live:
        stream.create(create(b"a", start=1, prev_kv=True))
        stream.create(create(b"a", start=1))
        member.run()
    with_previous, without = (item for item in sink.take() if item.events)
    values = [
        event.prev_kv.value if event.HasField("prev_kv") else None
        for event in with_previous.events
    ]
    assert values == [None, b"1", b"2", None]
    assert with_previous.events[2].prev_kv.mod_revision == 3
    assert not any(event.HasField("prev_kv") for event in without.events)


def test_previous_pairs_end_at_the_compaction(member: Member) -> None:
    """prev_kv is left out when the revision that had it is compacted."""
    for value in (b"1", b"2", b"3"):
        member.put(b"a", value)
    member.history.compact(3)
    stream, sink = member.open()
    stream.create(create(b"a", start=3, prev_kv=True))
    member.run()
    events = sink.take()[-1].events
    assert [event.HasField("prev_kv") for event in events] == [False, True]
    assert events[1].prev_kv.value == b"2"


# Start revisions.


def test_history_then_live(member: Member) -> None:
    """A start in the past gets history first; header and last event may differ."""
    for number in range(4):
        member.put(b"a", b"%d" % number)
    member.put(b"other")
    stream, sink = member.open()
    stream.create(create(b"a", start=3))
    member.run()
    member.put(b"a")
    assert [
        (rev, item)
        for rev, item in zip(
            (rev for rev, _ in sink.got), summarize(sink.take()), strict=True
        )
    ] == [(6, "created"), (6, "a@3 a@4 a@5"), (7, "a@7")]


def test_future_watcher_waits_for_start_revision(member: Member) -> None:
    """etcd 20286: a watcher on a future revision must not get older events."""
    stream, sink = member.open()
    stream.create(create(b"a", start=5))
    for _ in range(2):
        member.put(b"a")
    member.history.write([(b"a", b"")])
    member.history.write([(b"a", b"")])
    member.notify()
    member.run()
    member.put(b"a")
    assert summarize(sink.take()) == ["created", "a@5", "a@6"]


def test_next_revision_is_live_immediately(member: Member) -> None:
    """A watch from the next revision needs no catch-up (get, then watch)."""
    member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"a", start=3))
    stream.progress()
    member.put(b"a")
    assert summarize(sink.take()) == ["created", "#-1", "a@3"]


def test_cancelled_future_watcher_stays_silent(member: Member) -> None:
    """A watcher can be canceled before its start revision."""
    stream, sink = member.open()
    for _ in range(200):
        stream.cancel(stream.create(create(b"a", start=9)) or 0)
    assert not member.hub.active
    stream.create(create(b"a", start=3))
    for _ in range(9):
        member.put(b"a")
    member.run()
    assert summarize(sink.take())[-8:] == [f"#200 a@{rev}" for rev in range(3, 11)]


def test_pending_events_are_not_duplicated(member: Member) -> None:
    """A watcher created between a write and its delivery gets each event once."""
    other, _ = member.open()
    other.create(create(b"z"))
    member.history.write([(b"a", b"")])
    member.history.write([(b"a", b"")])
    stream, sink = member.open()
    stream.create(create(b"a"))
    stream.create(create(b"a", start=3))
    member.history.write([(b"a", b"")])
    member.notify()
    member.run()
    seen = summarize(sink.take())
    assert seen[:2] == ["created", "#1 created"]
    assert sorted(seen[2:]) == ["#1 a@3 a@4", "a@4"]


def test_repeated_events_are_delivered_once(member: Member) -> None:
    """The hub ignores revisions it has already seen."""
    stream, sink = member.open()
    stream.create(create(b"a"))
    member.history.write([(b"a", b"")])
    events = member.history.drain_events()
    member.hub.notify(events)
    member.hub.notify(events)
    member.history.write([(b"a", b"")])
    member.hub.notify(events + member.history.drain_events())
    assert summarize(sink.take()) == ["created", "a@2", "a@3"]


def test_hub_without_watchers_does_nothing(member: Member) -> None:
    """Unwatched events are not replayed to the first watcher."""
    assert not member.hub.active
    member.put(b"a")
    member.history.write([(b"a", b"")])
    stream, sink = member.open()
    stream.create(create(b"a"))
    assert member.hub.active
    member.notify()
    member.put(b"a")
    assert summarize(sink.take()) == ["created", "a@4"]


# Slow streams.


def test_slow_stream_resumes_from_history(member: Member) -> None:
    """A full stream later catches up from history, without delaying other streams."""
    slow, slow_sink = member.open(room=2)
    quick, quick_sink = member.open()
    slow.create(create(b"a"))
    quick.create(create(b"a"))
    for _ in range(10):
        member.put(b"a")
    member.run()
    assert summarize(quick_sink.take())[-1] == "a@11"
    assert len(slow_sink.got) == 2
    assert summarize(slow_sink.take()) == ["created", "a@2"]
    woken = member.woken
    slow.on_writable()
    assert member.woken == woken + 1
    member.run()
    assert summarize(slow_sink.take()) == ["a@3 a@4 a@5 a@6 a@7 a@8 a@9 a@10 a@11"]
    slow.on_writable()
    member.put(b"a")
    assert summarize(slow_sink.take()) == ["a@12"]


def test_compaction_cancels_slow_watcher(member: Member) -> None:
    """A slow watcher is canceled with compact_revision after the events already sent.

    Watchers that can still be served continue. etcd 17529: slow watchers lost events to
    a compaction.
    """
    stream, sink = member.open(room=3)
    stream.create(create(b"a"))
    stream.create(create(b"b"))
    member.put(b"a")
    for _ in range(4):
        member.put(b"a")
    member.put(b"b")
    member.history.compact(6)
    assert summarize(sink.take()) == ["created", "#1 created", "a@2"]
    stream.on_writable()
    member.run()
    member.put(b"b")
    assert summarize(sink.take()) == ["canceled compacted@6", "#1 b@7", "#1 b@8"]
    assert sink.got[3][0] == 0


def test_catch_up_runs_in_bounded_steps(make_member: MakeMember) -> None:
    """Each step reads a bounded amount, and no watcher waits for another's history.

    etcd 22264: catching up one lagging watcher stalled everything else.
    """
    member = make_member(WatchOptions(chunk_revisions=10))
    for _ in range(100):
        member.put(b"a")
    stream, sink = member.open()
    stream.create(create(b"a", start=2))
    stream.create(create(b"a", start=95))
    assert member.hub.step()
    assert member.hub.step()
    assert summarize(sink.take())[-1].startswith("#1 a@95")
    assert member.run() == 9
    seen = [
        event.kv.mod_revision
        for _, item in sink.got
        if item.watch_id == 0
        for event in item.events
    ]
    assert seen == list(range(2, 102))


def test_watchers_share_history_reads(make_member: MakeMember) -> None:
    """Any number of watchers that need the same history share one read."""
    member = make_member(WatchOptions(chunk_watchers=16))
    for _ in range(20):
        member.put(b"a")
    stream, sink = member.open()
    for _ in range(50):
        stream.create(create(b"a", start=5))
    stream.create(create(b"a", start=6))
    sink.take()
    assert member.run() == 5
    assert member.history.reads == 1
    seen = summarize(sink.take())
    assert len(seen) == 51
    assert sum(item.startswith("#50 a@6 a@7") for item in seen) == 1


def test_revision_jump_is_read_from_history(member: Member) -> None:
    """A watcher neither repeats nor skips events after a snapshot (etcd 15271).

    The same mechanism recovers events that never reached the hub.
    """
    stream, sink = member.open()
    stream.create(create(b"a"))
    member.put(b"a")
    member.history.write([(b"a", b"")])
    member.history.drain_events()
    member.put(b"a")
    member.run()
    member.hub.resync(member.history)
    member.put(b"a")
    member.run()
    assert summarize(sink.take()) == ["created", "a@2", "a@3 a@4", "a@5"]


def test_jump_over_a_compaction_cancels(member: Member) -> None:
    """After a jump, a watcher whose history was compacted is canceled."""
    stream, sink = member.open()
    stream.create(create(b"a"))
    stream.create(create(b"a", start=20))
    for _ in range(9):
        member.history.write([(b"a", b"")])
    member.history.drain_events()
    member.history.compact(8)
    member.hub.resync()
    member.run()
    for _ in range(10):
        member.put(b"a")
    assert summarize(sink.take()) == [
        "created",
        "#1 created",
        "canceled compacted@8",
        "#1 a@20",
    ]


def test_closing_ends_everything(member: Member) -> None:
    """A closed stream receives nothing more, regardless of its watchers' state."""
    for _ in range(3):
        member.put(b"a")
    stream, sink = member.open(room=6)
    for start in (0, 2, 99):
        stream.create(create(b"a", start=start))
    other, other_sink = member.open()
    other.create(create(b"a"))
    stream.progress()
    stream.close()
    stream.close()
    member.put(b"a")
    member.run()
    stream.progress()
    stream.on_writable()
    assert stream.create(create(b"a")) is None
    assert len(sink.got) == 3
    assert summarize(other_sink.take()) == ["created", "a@5"]
    other.close()
    assert not member.hub.active
    assert member.hub.watcher_count == 0


def _send_and_close(
    sink: Sink, stream: WatchStream, revision: int, body: bytes
) -> None:
    sink.send(revision, body)
    stream.close()


def test_sink_can_close_stream_during_delivery(member: Member) -> None:
    """A client that disconnects during delivery does not affect the others."""
    member.put(b"a")
    for start in (0, 2):
        first, first_sink = member.open()
        last, last_sink = member.open()
        for stream in (first, last):
            stream.create(create(b"a", start=start))
            stream.create(create(b"a", start=start, prev_kv=True))

        closing = partial(_send_and_close, first_sink, first)
        for watcher in first.watchers.values():
            watcher.send = closing
        member.put(b"a")
        member.run()
        assert len(first_sink.got) == 3
        assert len(last_sink.got) == 4
        last.close()
    assert member.hub.watcher_count == 0


# Sizes.


def test_large_batch_is_split_between_revisions(make_member: MakeMember) -> None:
    """Responses are split only at revision boundaries."""
    member = make_member(WatchOptions(piece_bytes=1000))
    stream, sink = member.open(room=2)
    stream.create(create(b"a", b"z"))
    for _ in range(3):
        member.history.write([(b"a", b"x" * 700), (b"b", b"y" * 700)])
    member.notify()
    seen = summarize(sink.take())
    assert seen == ["created", "a@2 b@2"]
    stream.on_writable()
    member.run()
    assert summarize(sink.take()) == ["a@3 b@3", "a@4 b@4"]


@pytest.mark.parametrize("live", [True, False])
def test_fragments(make_member: MakeMember, live: bool) -> None:
    """Only ``fragment`` splits a revision; all but the last part are marked."""
    member = make_member(WatchOptions(fragment_bytes=1500))
    stream, sink = member.open()
    start = 0 if live else 2
    if live:
        stream.create(create(b"a", b"z", fragment=True))
        stream.create(create(b"a", b"z"))
    member.write(*((b"%c" % (97 + number), b"x" * 600) for number in range(5)))
    member.write((b"k", b"x" * 2000))
    if not live:
        stream.create(create(b"a", b"z", start=2, fragment=True))
        stream.create(create(b"a", b"z", start=2))
        member.run()
    seen = summarize(sink.take())[2:]
    whole = [item for item in seen if item.startswith("#1")]
    parts = [item for item in seen if not item.startswith("#1")]
    if live:
        assert whole == ["#1 a@2 b@2 c@2 d@2 e@2", "#1 k@3"]
        assert parts == ["a@2 b@2 ...", "c@2 d@2 ...", "e@2", "k@3"]
    else:
        assert whole == ["#1 a@2 b@2 c@2 d@2 e@2 k@3"]
        assert parts == ["a@2 b@2 ...", "c@2 d@2 ...", "e@2 ...", "k@3"]
    assert start in (0, 2)
