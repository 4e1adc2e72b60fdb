"""Flush sizes against models of disks."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

import pytest

from revstore_member.replica.storage import flush_sizes
from revstore_member.replica.storage.flush_sizes import FlushSizes, FlushTimes

EVENTS = 4000
"""The changes in a flush of the configured size."""
INTERVAL_S = 2.0


@dataclass
class Disk:
    """It serves requests in order, so a sync of the log waits for a whole flush."""

    iops: float
    sync_s: float = 0.001

    def flush_s(self, events):
        """Changes in a large flush share pages."""
        return (20 + events * (1 + 1 / (1 + events / 500))) / self.iops


@dataclass
class Flush:
    events: float
    duration_s: float


def run(sizes, disk, rate, time_s, start_s=0.0):
    """Offer ``rate`` changes a second, and return the flushes."""
    flushes, now, running_s = [], start_s, 0.0
    while now < start_s + time_s:
        fill_s = min(sizes.due * EVENTS / rate, INTERVAL_S)
        events = min(rate * max(fill_s, running_s), sizes.room * EVENTS, 2 * EVENTS)
        now += max(fill_s - running_s, 0.0)
        running_s = disk.flush_s(events)
        longest_s = disk.sync_s + running_s
        times = FlushTimes(
            events / EVENTS, now, now + running_s, disk.sync_s, longest_s, 0
        )
        now += running_s
        sizes.on_flushed(times)
        flushes.append(Flush(events, running_s))
    return flushes


@pytest.mark.parametrize("sync_s", [0.0001, 0.05, 0.5])
def test_a_fast_disk_gets_full_flushes(sync_s):
    """A sync that is always slow is no reason for smaller ones."""
    sizes = FlushSizes()
    flushes = run(sizes, Disk(500_000, sync_s), rate=20_000, time_s=20)
    assert all(flush.events >= EVENTS for flush in flushes[60:])
    assert sizes.held_back_s == 0


@pytest.mark.parametrize("seed", range(20))
def test_the_log_never_waits_long_below_the_limit(seed):
    """That includes the first flush on a disk that nothing is known about."""
    random = Random(seed)
    disk = Disk(random.uniform(3000, 30_000))
    sizes = FlushSizes()
    flushes = run(sizes, disk, rate=disk.iops * random.uniform(0.01, 0.15), time_s=120)
    assert max(flush.duration_s for flush in flushes) < 2 * flush_sizes.DELAY_S
    assert sizes.held_back_s == 0


@pytest.mark.parametrize("iops", [1000, 3000, 10_000])
def test_overload_slows_writers_evenly(iops, caplog):
    """Flushes are as large as the limit on a stall allows, and the member says why."""
    sizes = FlushSizes()
    run(sizes, Disk(iops), rate=iops / 20, time_s=5)
    flushes = run(sizes, Disk(iops), rate=10 * iops, time_s=50, start_s=6)
    for flush in flushes[10:]:
        assert flush.duration_s == pytest.approx(flush_sizes.STALL_S, rel=0.2)
    assert sizes.held_back_s > 25
    assert caplog.text.count("the disk cannot keep up") == 1


def test_sizes_recover_with_the_disk():
    """Nothing is left of a limit that has been lifted."""
    sizes = FlushSizes()
    run(sizes, Disk(1000), rate=100, time_s=60)
    flushes = run(sizes, Disk(500_000), rate=5000, time_s=300, start_s=61)
    assert flushes[-1].events >= EVENTS
    assert sizes.room > 1


def test_flushes_grow_at_once_when_pages_get_cheaper():
    """Writes still wait for them, so the limit of the slow times would waste the disk."""
    sizes = FlushSizes()
    run(sizes, Disk(3000), rate=50_000, time_s=10)
    disk, now = Disk(15_000), 11.0
    for _ in range(12):
        duration_s = disk.flush_s(sizes.room * EVENTS)
        ended_at = now + duration_s
        sizes.on_flushed(FlushTimes(sizes.room, now, ended_at, 0, 0, duration_s))
        now = ended_at
    assert duration_s == pytest.approx(flush_sizes.STALL_S, rel=0.2)


@pytest.mark.parametrize("is_overloaded", [True, False])
def test_a_compaction_does_not_shrink_flushes_that_writes_wait_for(is_overloaded):
    """Their time hardly depends on their size. A light load keeps its short stalls."""
    sizes, size = FlushSizes(), 0.2
    for now in range(10):
        overload_s = 0.4 if is_overloaded else 0
        sizes.on_flushed(FlushTimes(size, now, now + 0.4, 0, 0.4, overload_s, True))
        size = min(sizes.room, 0.2)
    assert size == (0.2 if is_overloaded else flush_sizes.SHARE_MIN)


def test_a_pause_starts_over():
    """The disk may have used up its burst credit meanwhile."""
    sizes = FlushSizes()
    run(sizes, Disk(500_000), rate=20_000, time_s=10)
    sizes.on_idle(10.5)
    assert sizes.due == 1
    sizes.on_idle(20)
    assert sizes.due == flush_sizes.SHARE_START


def test_only_a_limited_disk_gets_the_smallest_flushes():
    """A flush that a trickle of writes has left small is no reason for smaller ones."""
    fast, slow = FlushSizes(), FlushSizes()
    run(fast, Disk(500_000), rate=1, time_s=10)
    run(slow, Disk(1000), rate=100, time_s=10)
    slow.on_idle(20)
    assert fast.due == flush_sizes.SHARE_START
    assert slow.due < flush_sizes.SHARE_START


def propose(shell, count):
    for number in range(count):
        shell.put(b"%d" % number)


def test_a_member_measures_its_log_and_holds_writes_back(shell):
    """After a flush that kept a sync waiting, only a few writes are applied at a time."""
    replica = shell.serve(backend="lmdb")
    propose(shell, 1)
    shell.settle()
    propose(shell, 400)
    shell.sync()
    assert replica.flusher.running
    propose(shell, 1)
    replica.pump()
    shell.clock.time += 4 * flush_sizes.STALL_S
    shell.run_thread_work()
    shell.sync()

    revision = replica.store.revision
    for _ in range(20):
        propose(shell, 20)
        shell.sync()
    assert 100 <= replica.store.revision - revision <= 240
    for _ in range(5):
        shell.settle()
    assert replica.store.revision == revision + 400
