"""Entries wait for a flush only if it is behind, and only while it computes."""

import pytest

from revstore_member.replica.mode import Mode
from revstore_member.replica.storage.flush_priority import (
    BEHIND_SHARE,
    POLL_S,
    SILENCE_S,
    WAIT_MAX_S,
)

FLUSH_EVENTS = 40
BEHIND_EVENTS = round(BEHIND_SHARE * FLUSH_EVENTS)


@pytest.fixture
def shell(shell, request):
    """Return a member with a running flush, whose shell pumps only on request."""
    mode = Mode(uses_steps=True, yields_to_flushes=getattr(request, "param", True))
    shell.serve(mode=mode, flush_events=FLUSH_EVENTS)
    shell.replica.shell.request_pump = lambda: shell.schedule(shell.replica.pump)
    start_flush(shell)
    replace_flush(shell)
    return shell


def replace_flush(shell, disk_s=WAIT_MAX_S):
    """End the running flush after a wait for the disk, and start another."""
    shell.clock.time += disk_s
    shell.run_thread_work()
    start_flush(shell)


def start_flush(shell):
    put(shell)
    shell.replica.flusher.flush_soon()
    assert shell.replica.flusher.running


def put(shell, count=1):
    """Commit puts, and return the list that receives the last one's result."""
    results = [shell.put(b"k") for _ in range(count)][-1]
    shell.sync()
    return results


def pause(shell):
    """Do what the flush's thread does between two turns; return whether it hurries."""
    return shell.replica.flusher.priority.is_urgent()


def wait_s(shell, results, *, computes):
    """Return how long it takes until a put is answered."""
    began_at = shell.clock.time
    while not results:
        assert shell.clock.time - began_at < 2 * WAIT_MAX_S
        shell.clock.time += POLL_S
        if computes:
            pause(shell)
        shell.run_due()
    return shell.clock.time - began_at


def hold_a_put(shell):
    put(shell, BEHIND_EVENTS)
    pause(shell)
    results = put(shell)
    assert not results
    return results


def test_light_writes_do_not_wait(shell):
    """Until the flush is behind, it takes long pauses and entries go first."""
    for _ in range(BEHIND_EVENTS):
        assert not pause(shell)
        assert put(shell)


def test_writes_continue_once_the_flush_turns_to_the_disk(shell):
    """The flush hurries while entries wait, and its silence ends their wait."""
    results = hold_a_put(shell)
    assert pause(shell)
    assert wait_s(shell, results, computes=False) <= SILENCE_S + POLL_S
    assert put(shell)


def test_each_flush_holds_writes_up_for_a_limited_time(shell):
    """A flush may compute for seconds, for example after a large deletion."""
    for _ in range(2):
        waited_s = wait_s(shell, hold_a_put(shell), computes=True)
        assert waited_s == pytest.approx(WAIT_MAX_S, abs=2 * POLL_S)
        assert not pause(shell)
        assert put(shell)
        replace_flush(shell)


def test_writes_do_not_wait_after_a_flush_that_only_computed(shell):
    """They would have no time to catch up."""
    wait_s(shell, hold_a_put(shell), computes=True)
    replace_flush(shell, disk_s=POLL_S)
    put(shell, BEHIND_EVENTS)
    pause(shell)
    assert put(shell)


def test_the_end_of_the_flush_ends_the_wait(shell):
    """That holds even though its last pause is still recent."""
    results = hold_a_put(shell)
    shell.thread_work.popleft()()
    assert results


@pytest.mark.parametrize("shell", [False], indirect=True)
def test_other_shells_never_wait(shell):
    """The pauses follow the real clock, which must not affect a simulation."""
    put(shell, BEHIND_EVENTS)
    pause(shell)
    assert put(shell)


def test_flush_thread_counts_no_parked_rows(shell, monkeypatch):
    """Counting iterates over the active overlay, which the store's thread changes."""
    layers = shell.replica.store.layers
    counts = []
    with monkeypatch.context() as patch:
        patch.setattr(layers, "parked", object())
        patch.setattr(
            type(layers.active), "count_unparked", lambda *_: counts.append(1)
        )
        pause(shell)
        assert not counts
        shell.replica.store.flushes.overloaded()
        assert counts
