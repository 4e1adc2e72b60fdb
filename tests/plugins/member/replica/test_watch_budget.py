"""Lagging watchers gain on the writes, and only their own work holds entries up."""

import pytest

from revstore.proto import rpc_pb2 as r
from revstore_member.replica.mode import Mode
from revstore_member.state.requests import Tag
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.stream import WatchStream
from tests.support.members.watch_sink import Sink

VALUE = bytes(20_000)
"""A chunk of the history has about 25 of these."""
BATCH = 100


@pytest.fixture
def shell(shell):
    shell.serve(mode=Mode(uses_steps=True))
    write(shell, 3 * BATCH)
    shell.settle()
    return shell


def write(shell, count, value=VALUE):
    """Propose puts, and return the list that receives the last one's result."""
    return [shell.put(b"k", value) for _ in range(count)][-1]


def watch(shell, count=1, capacity=None, **fields):
    stream = WatchStream(shell.replica.hub, sink := Sink(capacity))
    for _ in range(count):
        stream.create(r.WatchCreateRequest(key=b"k", **fields))
    return sink


def iterate(shell):
    """Run one loop iteration."""
    shell.sync()
    shell.run_thread_work()
    shell.run_iteration()


@pytest.mark.slow
def test_watcher_gains_on_saturating_writes(shell):
    """Each iteration can apply more revisions than a step of the sweep covers."""
    sink = watch(shell, start_revision=2)
    for _ in range(3):
        results = write(shell, BATCH)
        while not results:
            iterate(shell)
    assert shell.replica.store.revision - sink.revisions[-1] <= BATCH


def test_large_writes_leave_turns_to_the_socket(shell):
    """A client cannot read more than its socket holds until the loop refills that."""
    watch(shell, start_revision=2, capacity=1)
    shell.settle()
    results = write(shell, BATCH)
    shell.sync()
    assert not results
    shell.replica.pump()
    assert results


def test_light_writes_do_not_wait(shell):
    """The scheduler's share of the loop is enough for the sweep then."""
    watch(shell, start_revision=2)
    for _ in range(20):
        results = write(shell, 1, b"")
        shell.sync()
        assert results


def test_older_watcher_adds_nothing_to_the_budget(shell):
    """The distance between two watchers is not due."""
    watch(shell, start_revision=3 * BATCH)
    write(shell, 1, b"")
    shell.sync()
    watch(shell, start_revision=2)
    results = write(shell, 1, b"")
    shell.sync()
    assert results


def test_lone_write_waits_only_for_a_moment(shell):
    """Its allowance is small, however large the budget has become."""
    watch(shell, start_revision=2)
    write(shell, BATCH, b"")
    shell.sync()
    results = write(shell, 1, b"")
    shell.sync()
    assert not results
    shell.clock.time += 0.002
    shell.sync()
    assert results


def test_writes_do_not_wait_for_a_client(shell):
    """A client that does not read gains no hold over the writes."""
    watch(shell, start_revision=2, capacity=1)
    shell.settle()
    for _ in range(5):
        results = write(shell, BATCH, b"")
        shell.sync()
        assert results


def test_writes_wait_only_briefly_for_a_stalled_read(shell):
    """The sweep does not run at all here. The writes need several small batches."""
    watch(shell, start_revision=2)
    write(shell, BATCH, b"")
    shell.sync()
    results = write(shell, 50)
    shell.sync()
    assert not results
    shell.clock.time += shell.replica.settings.election_timeout_s / 4
    for _ in range(4):
        shell.replica.pump()
    assert results


@pytest.mark.slow
def test_compaction_waits_for_a_wide_fan_out(shell):
    """Watchers that are left to the sweep are not canceled for it."""
    watchers = WatchOptions().live_responses_max // 50
    sink = watch(shell, watchers)
    write(shell, 60, b"")
    compaction = r.CompactionRequest(revision=shell.replica.store.revision + 60)
    results = shell.propose(Tag.COMPACTION, compaction)
    while not results:
        iterate(shell)
    assert [len(item.events) for item in sink.take()[watchers:]] == [1] * 60 * watchers
