"""Requests go before background work, which still gets its share of the loop."""

from collections import Counter, deque

import pytest

from revstore.common.steps import Job
from revstore_member.replica.mode import server_mode
from revstore_member.replica.scheduler import SLICE_S, Scheduler, Task
from revstore_member.replica.serving.batching import Pump
from tests.support.clock import ManualClock


class Loop:
    """An event loop whose tasks take virtual time."""

    def __init__(self):
        self.clock = ManualClock()
        self.scheduled = deque()
        self.scheduler = Scheduler(self)
        self.spent_s = Counter()

    def schedule(self, work, delay_s=0.0):
        self.scheduled.append(work)

    def iterate(self):
        """Run one iteration, and return its duration."""
        started_at = self.clock.time
        for _ in range(len(self.scheduled)):
            self.scheduled.popleft()()
        return self.clock.time - started_at

    def spend(self, name, seconds):
        self.clock.time += seconds
        self.spent_s[name] += seconds
        return True

    def start_endless(self, name, step_s):
        Task(self.scheduler, lambda: self.spend(name, step_s)).start()


def test_tasks_share_time_whatever_their_steps_cost():
    """An iteration takes one slice, however many tasks there are."""
    loop = Loop()
    for steps in (3, 10, 100):
        loop.start_endless(steps, SLICE_S / steps)
    for _ in range(30):
        assert 0.99 * SLICE_S < loop.iterate() < 1.4 * SLICE_S
    assert len(loop.spent_s) == 3
    assert max(loop.spent_s.values()) < 1.4 * min(loop.spent_s.values())


@pytest.mark.parametrize("requests_s", [0.0001, 0.001, 0.01, 0.2])
def test_tasks_progress_on_a_saturated_loop(requests_s):
    """Requests keep most of the time, however long their iterations take."""
    loop = Loop()
    loop.start_endless("task", SLICE_S)
    for _ in range(100):
        loop.spend("requests", requests_s)
        loop.scheduler.give_way()
        loop.iterate()
    assert 0.2 < loop.spent_s["task"] / loop.spent_s.total() < 0.4


def test_patient_task_waits_for_writes_but_keeps_its_share():
    """It leaves a short write alone, and gets a third of the time beside endless ones."""
    loop = Loop()
    writes = ["put"]
    loop.scheduler.wait_for_writes(lambda: bool(writes))
    Task(loop.scheduler, lambda: loop.spend("task", SLICE_S), is_patient=True).start()
    durations = [loop.spend("writes", 0.001) and loop.iterate() for _ in range(100)]
    assert not any(durations[:4])
    assert 0.3 < loop.spent_s["task"] / loop.spent_s.total() < 0.4
    writes.clear()
    assert loop.iterate()


def test_exception_does_not_strand_other_tasks():
    """The loop gets the exception, and the next iteration runs the next task."""
    loop = Loop()
    Task(loop.scheduler, lambda: 1 / 0).start()
    loop.start_endless("task", SLICE_S)
    with pytest.raises(ZeroDivisionError):
        loop.iterate()
    assert loop.iterate()


def test_task_waits_for_its_job(shell):
    """No step runs beside the job, even if the task is started again."""
    shell.run_in_reader = shell.run_in_thread
    job = Job(lambda: setattr(shell.clock, "time", shell.clock.time + 2))
    outcomes = [False, job]
    task = Task(Scheduler(shell), outcomes.pop)
    for _ in range(2):
        task.start()
        shell.run_due()
    assert outcomes == [False]
    shell.run_thread_work()
    shell.run_due()
    assert not outcomes
    assert job.seconds == 2


def test_delay_overrides_start(shell):
    """A configured pause holds, although every write starts compaction again."""
    steps = []
    task = Task(Scheduler(shell), lambda: steps.append(None))
    task.start_after(1.0)
    task.start()
    shell.run_due()
    assert not steps
    shell.clock.time += 1.0
    shell.run_due()
    assert len(steps) == 1


@pytest.mark.parametrize("writes", [1, 5])
def test_no_step_between_the_iterations_of_a_write(shell, writes):
    """Steps run while a write waits for the disk, but not on its way there or back."""
    mode = server_mode(may_block=False, may_poll=False)
    replica = shell.serve(mode=mode)
    pump = Pump(shell, mode)
    pump.attach(replica)
    replica.shell.request_pump = pump.request
    steps = []
    replica.make_chore(lambda: not steps.append(None)).start()

    def count_steps_until(condition):
        steps.clear()
        while not condition():
            shell.run_next()
        return len(steps)

    results = [shell.put(b"key") for _ in range(writes)]
    pump.delay._last_batch = writes  # A batch of several delays the next one.
    assert count_steps_until(lambda: not replica.log_appender.idle) == 0
    assert count_steps_until(lambda: len(steps) == 3) == 3
    replica.wal.sync()
    pump.on_log_synced()
    assert all(results)
    sent = []
    shell.schedule(lambda: sent.append(None))  # As a transport does.
    assert count_steps_until(sent.copy) == 0
