"""Hashes use the cores that are spare, and give them back."""

from collections import deque
from math import inf

import pytest

from revstore_member.server import cpu_limits
from revstore_member.server.hash_threads import BACKOFF_S, THREADS_MAX, HashThreads
from revstore_member.state.auth.hash_queue import HashJob, HashQueue, Source

HASH_S = 0.06


class Machine:
    """Runs a flood of logins on virtual time. Hashes share the spare cores equally."""

    def __init__(self, monkeypatch, cores, quota=inf):
        monkeypatch.setattr(cpu_limits, "count_cores", lambda: cores)
        monkeypatch.setattr(cpu_limits, "read_quota", lambda: quota)
        self.spare_cores = cores
        self.time = self.cpu_s = 0.0
        self.running = deque()
        threads = HashThreads(
            lambda *job: self.running.append(job), lambda: self.time, lambda: self.cpu_s
        )
        self.queue = HashQueue(threads.run, threads.slots)

    def log_in(self, user="crowd"):
        results = []
        job = HashJob(Source("h", user), 0, self.hash, results.append, lambda: False)
        self.queue.submit(job)
        return results

    def flood(self):
        for _ in range(400):
            self.log_in()

    def hash(self):
        self.cpu_s += HASH_S
        self.time += HASH_S * max(len(self.running) / self.spare_cores, 1)
        return True

    def finish(self, count):
        """Finish some hashes; return the number of threads after each."""
        threads = []
        for _ in range(count):
            work, done = self.running[0]
            result = work()
            self.running.popleft()
            done(result)
            threads.append(len(self.running))
        return threads


@pytest.mark.parametrize(
    ("cores", "quota", "threads"),
    [
        (1, inf, 1),
        (2, inf, 2),
        (8, inf, 8),
        (96, inf, THREADS_MAX),
        (96, 0.25, 1),
        (96, 2, 1),
        (96, 4.5, 3),
        (2, 8, 2),
    ],
)
def test_idle_machine(cores, quota, threads, monkeypatch):
    """A flood gets every core, but never the last one of a quota."""
    machine = Machine(monkeypatch, cores, quota)
    machine.flood()
    assert machine.finish(40)[20:] == [threads] * 20


@pytest.mark.parametrize("spare_cores", [0.3, 1, 2])
def test_other_work_comes_first(spare_cores, monkeypatch):
    """Hashes make way at once, rarely try again, and return when the work has ended."""
    machine = Machine(monkeypatch, 8)
    machine.flood()
    machine.finish(20)
    machine.spare_cores = spare_cores
    fitting = max(spare_cores, 1)
    assert machine.finish(7)[-1] == fitting
    threads = machine.finish(200)
    assert set(threads) <= {fitting, fitting + 1}
    assert threads.count(fitting + 1) <= 200 * HASH_S / BACKOFF_S
    machine.spare_cores = 8
    assert machine.finish(50)[-1] == 8


def test_single_logins_prove_no_spare_cores(monkeypatch):
    """A flood after many lone logins starts on two threads."""
    machine = Machine(monkeypatch, 8)
    for _ in range(20):
        machine.log_in()
        machine.finish(1)
    machine.flood()
    assert len(machine.running) == 2


def test_login_passes_a_crowd_on_many_threads(monkeypatch):
    """It waits for the hashes that are running, and for a few turns."""
    machine = Machine(monkeypatch, 8)
    machine.flood()
    machine.finish(20)
    root = machine.log_in("root")
    machine.finish(8 + 4)
    assert root == [True]
