"""Lagging watchers share one sweep over the history, and none of them starves."""

from random import Random
from unittest.mock import create_autospec

import pytest

from revstore_member.state.watch.encode import Batch
from tests.plugins.member.state.watch.support import Member, create


def revisions(sink, watch_id=0):
    mine = [response for response in sink.responses if response.watch_id == watch_id]
    return [event.kv.mod_revision for response in mine for event in response.events]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("watchers", [10, 100])
def test_different_revisions_share_the_reads(seed, watchers):
    """Any number of starts costs at most twice the reads of one pass."""
    random = Random(seed)
    member = Member(chunk_revisions=10, near_revisions=0)
    for number in range(200):
        member.put(b"%d" % (number % 7))
    starts = [2, *random.sample(range(2, 202), watchers)]
    _, sink = member.open(*[create(b"%d" % (n % 7), start=n) for n in starts])
    member.run()
    assert member.store.reads <= 2 * 20
    for watch_id, start in enumerate(starts):
        expected = [n for n in range(start, 202) if (n - 2) % 7 == start % 7]
        assert revisions(sink, watch_id) == expected


def test_keys_between_the_watched_ones_are_not_read():
    """Their rows would use up the size limit of each read."""
    member = Member(chunk_bytes=3000)
    member.put(b"busy", bytes(1000), times=20)
    member.write((b"a", b""), (b"z", b""))
    _, sink = member.open(create(b"a", start=2), create(b"z", start=2))
    member.run()
    assert sink.read()[2:] == ["a@22", "#1 z@22"]
    assert member.store.reads == 1


@pytest.mark.parametrize("steps_before", range(4))
def test_watcher_near_the_head_does_not_wait(steps_before):
    """It waits for three chunks at most (etcd #22264)."""
    member = Member(chunk_revisions=10, near_revisions=5)
    member.put(b"a", times=100)
    _, old = member.open(create(b"a", start=2))
    for _ in range(steps_before):
        member.step()
    _, new = member.open(create(b"a", start=95))
    for _ in range(4):
        member.step()
    assert revisions(new) == list(range(95, 102))
    assert member.run() <= 10
    assert revisions(old) == list(range(2, 102))


def test_neighbor_on_a_full_stream_does_not_wait():
    """A backlog fills the stream again and again, and the live watcher gets through."""
    member = Member(chunk_revisions=10, near_revisions=5)
    member.put(b"a", times=100)
    stream, sink = member.open(create(b"a", start=2), create(b"b"), capacity=1)
    member.put(b"b")
    for _ in range(2):
        sink.take()
        stream.on_writable()
        member.run()
    assert revisions(sink, 1) == [102]


@pytest.mark.parametrize("starts", [[2], [200], [2, 200]])
def test_new_watchers_starve_nobody(starts):
    """Clients keep starting over, behind a lagging watcher or ahead of it."""
    member = Member(chunk_revisions=10, near_revisions=5)
    member.put(b"a", times=200)
    member.open(create(b"a", start=2))
    _, sink = member.open(create(b"a", start=152))
    for _ in range(100):
        for start in starts:
            stream, _ = member.open(create(b"a", start=start))
        member.step()
        stream.close()
    assert revisions(sink) == list(range(152, 202))


def test_nothing_is_encoded_for_a_stream_that_fills_up(member, monkeypatch):
    """Each start revision has other responses, which would all be copies of the chunk."""
    member.put(b"a", times=50)
    requests = [create(b"a", start=start) for start in range(2, 52)]
    member.open(*requests, capacity=len(requests) + 1)
    pieces = create_autospec(Batch.pieces, side_effect=Batch.pieces)
    monkeypatch.setattr(Batch, "pieces", pieces)
    member.run()
    assert pieces.call_count == 1


def test_nothing_is_read_for_a_full_stream(member):
    """The rows would only be dropped."""
    member.put(b"a", times=3)
    stream, sink = member.open(create(b"a", start=2), capacity=1)
    member.run()
    assert member.store.reads == 0
    sink.take()
    stream.on_writable()
    member.run()
    assert sink.read() == ["a@2 a@3 a@4"]


def test_steps_serve_a_bounded_number_of_watchers():
    """All steps share one read."""
    member = Member(step_responses=20)
    member.put(b"a", times=20)
    _, sink = member.open(*[create(b"a", start=5)] * 50)
    sink.take()
    for _ in range(5):
        member.step()
        assert len(sink.take()) == 10
    assert member.store.reads == 1
