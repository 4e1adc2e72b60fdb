"""The watch hub's responses, as seen by a client."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from revstore_member.state.watch.stream import WatchStream
from tests.plugins.member.state.watch.support import NODELETE, NOPUT, Member, Op, create
from tests.support.members.watch_sink import Sink

ALL = b"\0"


def test_created_response_comes_first(member: Member) -> None:
    """Creation is confirmed immediately, before any event, at the current revision."""
    member.put(b"a")
    stream, sink = member.open()
    assert stream.create(create(b"a")) == 0
    member.put(b"a")
    assert sink.revisions == [2, 3]
    assert sink.read() == ["created", "a@3"]


def test_auto_ids_start_at_zero_and_skip_used_ids(member: Member) -> None:
    """By default, a watcher gets the smallest ID not yet used on its stream."""
    stream, sink = member.open()
    assert stream.create(create(b"a")) == 0
    assert stream.create(create(b"a", watch_id=1)) == 1
    assert stream.create(create(b"a")) == 2
    stream.cancel(0)
    assert stream.create(create(b"a")) == 3
    assert sink.read()[-2:] == ["canceled", "#3 created"]


def test_negative_ids_are_kept(member: Member) -> None:
    """A client may choose any nonzero ID, even a negative one (see etcd #14239)."""
    stream, sink = member.open()
    assert stream.create(create(b"a", watch_id=-7)) == -7
    member.put(b"a")
    assert sink.read() == ["#-7 created", "#-7 a@2"]


def test_duplicate_id_is_rejected(member: Member) -> None:
    """A duplicate ID is rejected with ID -1, and the first watcher is unaffected."""
    stream, sink = member.open(create(b"a", watch_id=5))
    assert stream.create(create(b"a", watch_id=5)) is None
    member.put(b"a")
    assert sink.read() == [
        "#5 created",
        "#-1 created canceled (mvcc: duplicate watch ID provided on the WatchStream)",
        "#5 a@2",
    ]


@pytest.mark.parametrize("end", [b"a", b"z"])
def test_empty_range_is_rejected(member: Member, end: bytes) -> None:
    """A watch whose range end is at or below its key is rejected with ID -1."""
    stream, sink = member.open()
    assert stream.create(create(b"z", end)) is None
    assert sink.read() == ["#-1 created canceled (mvcc: watcher range is empty)"]
    assert member.hub.watcher_count == 0


def test_negative_start_is_rejected(member: Member) -> None:
    """A negative start revision is reported as compacted, with ID -1 (etcd #20707).

    This matches current patch releases of etcd 3.4 to 3.7. Version 3.4.23 instead
    creates the watcher and then cancels it with compact_revision.
    """
    stream, sink = member.open()
    assert stream.create(create(b"a", start=-1)) is None
    assert sink.revisions == [1]
    assert sink.read() == [
        "#-1 created canceled (etcdserver: mvcc: required revision has been compacted)"
    ]


def test_compacted_start_is_created_then_canceled(member: Member) -> None:
    """The cancellation has the compact revision, but no header revision or reason."""
    member.put(b"a", times=5)
    member.store.compact(4)
    _, sink = member.open(create(b"a", start=3))
    member.run()
    assert sink.revisions == [6, 0]
    assert sink.read() == ["created", "canceled compacted@4"]
    assert member.hub.watcher_count == 0


def test_cancel_after_compaction_is_acknowledged(member: Member) -> None:
    """As in etcd, where a client may wait for that before it watches again."""
    member.put(b"a", times=5)
    member.store.compact(4)
    stream, sink = member.open(create(b"a", start=3, watch_id=1))
    assert [stream.create(create(b"a")) for _ in range(2)] == [0, 2]
    sink.take()
    stream.cancel(1)
    stream.cancel(1)
    assert sink.read() == ["#1 canceled"]


def test_compact_revision_itself_can_be_watched(member: Member) -> None:
    """A DELETE at the compact revision is delivered (etcd #18089, #19179)."""
    member.put(b"a")
    member.put(b"b")
    member.delete(b"a")
    member.put(b"c")
    member.store.compact(4)
    _, sink = member.open(create(ALL, ALL, start=4))
    member.run()
    assert sink.read() == ["created", "-a@4 c@5"]


def test_cancel_is_acknowledged_once(member: Member) -> None:
    """Canceling a known ID is confirmed at the current revision; others are ignored."""
    stream, sink = member.open(create(b"a"))
    member.put(b"b")
    stream.cancel(0)
    stream.cancel(0)
    stream.cancel(9)
    member.put(b"a")
    assert sink.revisions == [1, 2]
    assert sink.read() == ["created", "canceled"]


def test_empty_key(member: Member) -> None:
    """As in etcd, an empty key watches the key consisting of one zero byte."""
    _, sink = member.open(create(b""))
    member.write((b"a", b""), (b"\0", b""))
    assert sink.read() == ["created", "\0@2"]


def test_one_response_per_revision_in_order(member: Member) -> None:
    """Events are ordered by revision, then by position in the transaction."""
    _, sink = member.open(create(b"a", b"c"))
    member.store.write([(b"b", b"1"), (b"x", b"1"), (b"a", b"1")])
    member.store.write([(b"b", None)])
    member.notify()
    assert sink.read() == ["created", "b@2 a@2", "-b@3"]
    assert sink.revisions == [1, 2, 3]


def test_open_ended_range(member: Member) -> None:
    """A range end of one zero byte has no upper bound."""
    _, sink = member.open(create(b"b", ALL))
    member.write((b"a", b""), (b"b", b""), (b"\xff\xff", b""))
    (_, response) = sink.take()
    assert [event.kv.key for event in response.events] == [b"b", b"\xff\xff"]


def test_delete_has_key_and_revision_only(member: Member) -> None:
    """A DELETE event's pair has only key and mod_revision set."""
    _, sink = member.open(create(b"a"))
    member.put(b"a", b"value")
    member.delete(b"a")
    pair = sink.take()[-1].events[0].kv
    assert (pair.key, pair.mod_revision) == (b"a", 3)
    assert [field.name for field, _ in pair.ListFields()] == ["key", "mod_revision"]


def observe(
    member: Member, live: bool, writes: list[list[Op]], *watches: dict[str, Any]
) -> Sink:
    """Watch some transactions, either as they are applied or from history."""
    requests = [create(b"a", start=0 if live else 1, **fields) for fields in watches]
    stream, sink = member.open(*(requests if live else []))
    for ops in writes:
        member.store.write(ops)
    member.notify()
    if not live:
        for request in requests:
            stream.create(request)
        member.run()
    return sink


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
    writes: list[list[Op]] = [[(b"a", value)] for value in (b"1", None, b"2")]
    sink = observe(member, live, writes, {"filters": filters})
    responses = " ".join(seen).split() if live else seen
    assert sink.read() == ["created", *responses]


@pytest.mark.parametrize("live", [True, False])
def test_previous_pairs(member: Member, live: bool) -> None:
    """prev_kv is the pair before the change, and is absent for a new key."""
    writes: list[list[Op]] = [[(b"a", value)] for value in (b"1", b"2", None, b"3")]
    sink = observe(member, live, writes, {"prev_kv": True}, {})
    with_previous, without_previous = (
        [e for item in sink.responses if item.watch_id == number for e in item.events]
        for number in (0, 1)
    )
    assert len(without_previous) == 4
    values = [
        event.prev_kv.value if event.HasField("prev_kv") else None
        for event in with_previous
    ]
    assert values == [None, b"1", b"2", None]
    assert with_previous[2].prev_kv.mod_revision == 3
    assert not any(event.HasField("prev_kv") for event in without_previous)


def test_compacted_previous_pair(member: Member) -> None:
    """prev_kv is omitted if its revision has been compacted."""
    for value in (b"1", b"2", b"3"):
        member.put(b"a", value)
    member.store.compact(3)
    _, sink = member.open(create(b"a", start=3, prev_kv=True))
    member.run()
    events = sink.take()[-1].events
    assert [event.HasField("prev_kv") for event in events] == [False, True]
    assert events[1].prev_kv.value == b"2"


def test_history_then_live(member: Member) -> None:
    """Historical events are sent first, with the last one's revision in the header."""
    member.put(b"a", times=4)
    member.put(b"other")
    _, sink = member.open(create(b"a", start=3))
    member.run()
    member.put(b"a")
    assert sink.read() == ["created", "a@3 a@4 a@5", "a@7"]
    assert sink.revisions == [6, 5, 7]


def test_future_watcher_waits_for_start_revision(member: Member) -> None:
    """etcd #20286: a watcher on a future revision must not get older events."""
    _, sink = member.open(create(b"a", start=5))
    member.put(b"a", times=2)
    member.store.write([(b"a", b"")])
    member.store.write([(b"a", b"")])
    member.notify()
    member.run()
    member.put(b"a")
    assert sink.read() == ["created", "a@5", "a@6"]


def test_next_revision_is_live_immediately(member: Member) -> None:
    """A watch from the next revision, as is usual after a get, needs no catch-up."""
    member.put(b"a")
    stream, sink = member.open(create(b"a", start=3))
    stream.progress()
    member.put(b"a")
    assert sink.read() == ["created", "#-1", "a@3"]


def test_cancel_future_watcher(member: Member) -> None:
    """A watcher can be canceled before its start revision."""
    stream, sink = member.open()
    for _ in range(200):
        stream.cancel(stream.create(create(b"a", start=9)) or 0)
    assert member.hub.watcher_count == 0
    stream.create(create(b"a", start=3))
    member.put(b"a", times=9)
    member.run()
    assert sink.read()[-8:] == [f"#200 a@{rev}" for rev in range(3, 11)]


def test_pending_events_are_not_duplicated(member: Member) -> None:
    """A watcher created between a write and its delivery gets each event once."""
    member.open(create(b"z"))
    member.store.write([(b"a", b"")])
    member.store.write([(b"a", b"")])
    _, sink = member.open(create(b"a"), create(b"a", start=3))
    member.store.write([(b"a", b"")])
    member.notify()
    member.run()
    seen = sink.read()
    assert seen[:2] == ["created", "#1 created"]
    assert sorted(seen[2:]) == ["#1 a@3 a@4", "a@4"]


def test_repeated_events_are_delivered_once(member: Member) -> None:
    """The hub ignores revisions it has already seen."""
    _, sink = member.open(create(b"a"))
    member.store.write([(b"a", b"")])
    events = member.store.drain_events()
    member.hub.notify(events)
    member.hub.notify(events)
    member.store.write([(b"a", b"")])
    member.hub.notify(events + member.store.drain_events())
    assert sink.read() == ["created", "a@2", "a@3"]


def test_hub_without_watchers_does_nothing(member: Member) -> None:
    """Events from before the first watcher was created are not replayed to it."""
    assert member.hub.watcher_count == 0
    member.put(b"a")
    member.store.write([(b"a", b"")])
    _, sink = member.open(create(b"a"))
    assert member.hub.watcher_count > 0
    member.notify()
    member.put(b"a")
    assert sink.read() == ["created", "a@4"]


def test_slow_stream_resumes_from_history(member: Member) -> None:
    """A full stream later catches up from history, without delaying other streams."""
    slow, slow_sink = member.open(create(b"a"), capacity=2)
    _, fast_sink = member.open(create(b"a"))
    member.put(b"a", times=10)
    member.run()
    assert fast_sink.read()[-1] == "a@11"
    assert len(slow_sink.responses) == 2
    assert slow_sink.read() == ["created", "a@2"]
    wakeups = member.wakeups
    slow.on_writable()
    assert member.wakeups == wakeups + 1
    member.run()
    assert slow_sink.read() == ["a@3", "a@4"]
    slow_sink.capacity = None
    slow.on_writable()
    member.run()
    assert slow_sink.read() == [f"a@{revision}" for revision in range(5, 12)]
    slow.on_writable()
    member.put(b"a")
    assert slow_sink.read() == ["a@12"]


def test_compaction_cancels_slow_watcher(member: Member) -> None:
    """A slow watcher is canceled with compact_revision after the events already sent.

    Watchers that can still be served continue. etcd #17529: slow watchers lost events
    to a compaction.
    """
    stream, sink = member.open(create(b"a"), create(b"b"), capacity=3)
    member.put(b"a", times=5)
    member.put(b"b")
    member.store.compact(6)
    assert sink.read() == ["created", "#1 created", "a@2"]
    stream.on_writable()
    member.run()
    member.put(b"b")
    assert sink.read() == ["canceled compacted@6", "#1 b@7", "#1 b@8"]
    assert sink.revisions[3] == 0


def test_live_watchers_do_not_wait_for_a_job() -> None:
    """A large batch is delivered while another watcher waits for the disk."""
    member = Member(step_events=1)
    member.use_jobs()
    member.put(b"a")
    member.store.flushes.flush()
    _, sink = member.open(create(b"a", start=2), create(b"b", b"d"))
    sink.take()
    assert not member.step()
    member.write((b"b", b""), (b"c", b""))
    while member.step():
        pass
    assert sink.read() == ["#1 b@3 c@3"]
    member.run()
    assert sink.read() == ["a@2"]


@pytest.mark.parametrize("keys", [1, 50, 700])
def test_slow_jobs_end_early(keys) -> None:
    """On a slow disk the responses get shorter, and still have whole revisions."""
    member = Member()
    member.use_jobs()
    member.clock.now = iter(range(10_000)).__next__
    for _ in range(700 // keys + 1):
        member.write(*[(b"%d" % number, b"") for number in range(keys)])
    member.store.flushes.flush()
    _, sink = member.open(create(b"0", b"a", start=2))
    member.run()
    sizes = [len(response.events) for response in sink.responses[1:]]
    assert all(size % keys == 0 and size <= 128 + keys for size in sizes)
    events = [e.kv for response in sink.responses for e in response.events]
    assert [kv.SerializeToString() for kv in events] == [e.kv for e in member.store.log]


def test_revision_jump_is_read_from_history(member: Member) -> None:
    """A watcher neither repeats nor skips events after a snapshot (etcd #15271).

    The same mechanism recovers events that never reached the hub.
    """
    _, sink = member.open(create(b"a"))
    member.put(b"a")
    member.store.write([(b"a", b"")])
    member.store.drain_events()
    member.put(b"a")
    member.run()
    member.hub.resync()
    member.put(b"a")
    member.run()
    assert sink.read() == ["created", "a@2", "a@3", "a@4", "a@5"]


def test_jump_past_compaction_cancels_watcher(member: Member) -> None:
    """After a revision jump, a watcher whose history was compacted is canceled."""
    _, sink = member.open(create(b"a"), create(b"a", start=20))
    for _ in range(9):
        member.store.write([(b"a", b"")])
    member.store.drain_events()
    member.store.compact(8)
    member.hub.resync()
    member.run()
    member.put(b"a", times=10)
    assert sink.read() == ["created", "#1 created", "canceled compacted@8", "#1 a@20"]


def test_closed_stream_is_silent(member: Member) -> None:
    """A closed stream receives nothing more, regardless of its watchers' state."""
    member.put(b"a", times=3)
    stream, sink = member.open(capacity=6)
    for start in (0, 2, 99):
        stream.create(create(b"a", start=start))
    other, other_sink = member.open(create(b"a"))
    stream.progress()
    stream.close()
    stream.close()
    member.put(b"a")
    member.run()
    stream.progress()
    stream.on_writable()
    assert stream.create(create(b"a")) is None
    assert len(sink.responses) == 3
    assert other_sink.read() == ["created", "a@5"]
    other.close()
    assert member.hub.watcher_count == 0
    assert member.hub.watcher_count == 0


def send_and_close(sink: Sink, stream: WatchStream, revision: int, body: bytes) -> None:
    sink.send(revision, body)
    stream.close()


def test_sink_can_close_stream_during_delivery(member: Member) -> None:
    """A client that disconnects during delivery does not affect the others."""
    member.put(b"a")
    for start in (0, 2):
        requests = create(b"a", start=start), create(b"a", start=start, prev_kv=True)
        first, first_sink = member.open(*requests)
        last, last_sink = member.open(*requests)
        for watcher in first.watchers.values():
            watcher.send = partial(send_and_close, first_sink, first)
        member.put(b"a")
        member.run()
        assert len(first_sink.responses) == 3
        assert len(last_sink.responses) == 4
        last.close()
    assert member.hub.watcher_count == 0


def test_large_batch_is_split_between_revisions() -> None:
    """Responses are split only at revision boundaries."""
    member = Member(merged_bytes_max=1000)
    for size in (700, 150, 150, 150):
        member.write((b"a", b"x" * size), (b"b", b"y" * size))
    _, sink = member.open(create(b"a", b"z", start=2))
    member.run()
    assert sink.read() == ["created", "a@2 b@2", "a@3 b@3 a@4 b@4", "a@5 b@5"]
    assert sink.revisions == [5, 2, 4, 5]


@pytest.mark.parametrize("live", [True, False])
def test_fragments(live: bool) -> None:
    """Only ``fragment`` splits a revision; all but the last part are marked."""
    member = Member(fragment_bytes=1500)
    stream, sink = member.open()
    if live:
        stream.create(create(b"a", b"z", fragment=True))
        stream.create(create(b"a", b"z"))
    member.write(*((b"%c" % (97 + number), b"x" * 600) for number in range(5)))
    member.write((b"k", b"x" * 2000))
    if not live:
        stream.create(create(b"a", b"z", start=2, fragment=True))
        stream.create(create(b"a", b"z", start=2))
        member.run()
    seen = sink.read()[2:]
    whole = [item for item in seen if item.startswith("#1")]
    parts = [item for item in seen if not item.startswith("#1")]
    assert whole == ["#1 a@2 b@2 c@2 d@2 e@2", "#1 k@3"]
    assert parts == ["a@2 b@2 ...", "c@2 d@2 ...", "e@2", "k@3"]
