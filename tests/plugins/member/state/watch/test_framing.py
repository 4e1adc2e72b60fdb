"""A watcher that keeps up gets one response per revision, whatever the server's load."""

import pytest

from tests.plugins.member.state.watch.support import Member, create


def write_batch(member, count, key=b"k"):
    for _ in range(count):
        member.store.write([(key, b"")])
    member.notify()


def sizes(sink):
    return [len(response.events) for response in sink.take() if response.events]


@pytest.mark.parametrize("watchers", [1, 3, 300])
def test_wide_fan_out(watchers):
    """Too many responses are sent in steps, and other watchers do not wait for them."""
    member = Member(live_responses_max=20, step_responses=100)
    _, sink = member.open(*[create(b"k")] * watchers)
    _, other = member.open(create(b"other"))
    member.store.write([(b"other", b"")])
    member.store.write([(b"other", b"")])
    write_batch(member, 10)
    assert sizes(other) == [1, 1]
    assert len(sink.responses) == watchers + (10 if watchers == 1 else 0)
    assert member.run() >= watchers // 10
    assert sizes(sink) == [1] * 10 * watchers


def test_watchers_that_never_become_live():
    """A write may land in every turn of the sweep. That does not count as lagging."""
    member = Member(live_responses_max=0, step_responses=1, singles_max=20)
    _, sink = member.open(*[create(b"k")] * 2)
    for _ in range(100):
        write_batch(member, 2)
        member.step()
    member.run()
    assert sizes(sink) == [1] * 400


def test_only_a_long_backlog_is_merged():
    """A burst that fills the stream changes nothing; a client that lags is helped."""
    member = Member(singles_max=10, chunk_revisions=5)
    stream, sink = member.open(create(b"k"), capacity=1)
    for count, expected in (10, [1] * 10), (20, [1] * 10 + [5, 5]), (10, [1] * 10):
        sink.capacity = 0
        write_batch(member, count)
        sink.capacity = None
        stream.on_writable()
        member.run()
        assert sizes(sink) == expected


def test_future_start_inside_a_batch(member):
    """etcd counts a watcher of a future revision as synced."""
    _, sink = member.open(create(b"k", start=4))
    write_batch(member, 5)
    member.run()
    assert sink.read() == ["created", "k@4", "k@5", "k@6"]
