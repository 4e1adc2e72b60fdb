"""Recipes with lost responses, in forked children, and beside other programs."""

import subprocess
import sys
from contextlib import contextmanager, suppress
from itertools import count
from select import select

import pytest

import revstore
from revstore import OutcomeUnknown, Put
from revstore.errors import Code
from revstore.recipes import Counter, Lock, Queue
from revstore_library.store.methods import RetryPolicy
from tests.support.etcd import NO_TOOLS, tool
from tests.support.process import wait_for
from tests.support.programs import run_program, run_python
from tests.support.releases import RELEASE, release

pytestmark = pytest.mark.slow

FORK = """
import os, pickle, sys, revstore
from unittest import TestCase
from revstore.errors import UsageError
from revstore.recipes import Election, Queue

store = revstore.open("data", shared=True)
lock, queue = Election(store, "lock"), Queue(store, "jobs")
queue.put("parent")
queue.put("child")
with lock, queue.take() as job:
    assert pickle.loads(pickle.dumps(lock)).lost
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
        assert store.txn([lock.holds, job.holds]).succeeded
        assert queue.count() == 1
    else:
        assert lock.lost
        for use in (job.done, job.put_back, lambda: job.holds, lambda: lock.holds, lambda: lock.fence):
            TestCase().assertRaises(UsageError, use)
        lock.release()
        assert not lock.campaign("child", 0)
        queue.take().done()
if pid:
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
    else:
        assert lock.acquire(0)
store.close()
"""
WORKER = """
import sys, revstore
from revstore.recipes import Queue

with revstore.connect(sys.argv[1]) as store:
    queue = Queue(store, "jobs", ttl_s=600, backoff_s=600)
    for job in queue.jobs(0):
        job.put_back() if job.value == b"bad" else job.done()
        print(job.value.decode(), job.attempts)
    queue.put("from the old worker")
"""


@contextmanager
def losing_a_write(number, is_applied):
    """Yield a store, and a list that holds the write once it has been lost."""
    with revstore.open(":memory:") as store:
        call, writes, lost = store._connection.call, count(), []

        def lose(request):
            if (
                request.method.policy is RetryPolicy.REPEATABLE
                or next(writes) != number
            ):
                return call(request)
            lost.append(request)
            if is_applied:
                call(request)
            raise OutcomeUnknown(Code.UNAVAILABLE, "the owner was killed")

        store._connection.call = lose
        yield store, lost


@pytest.mark.parametrize("is_applied", [False, True])
def test_any_write_may_have_an_unknown_outcome(is_applied):
    """All happens once. Only a write that another could have made stays unknown."""
    ambiguous = suppress(OutcomeUnknown) if is_applied else suppress(())
    for number in count():
        with losing_a_write(number, is_applied) as (store, lost):
            queue = Queue(store, "jobs")
            with ambiguous:
                Counter(store, "n").add()
            with ambiguous:
                queue.put("")
            with Lock(store, "lock") as lock:
                assert store.txn([lock.holds]).succeeded
            queue.take(0).put_back()
            with queue.take(0) as job:
                assert job.attempts == 2
                job.done(Put("result", ""))
            versions = {pair.key: pair.version for pair in store.range()}
            assert versions == {b"n": 1, b"jobs/last": 1, b"result": 1}
            assert store.leases() == []
        if not lost:
            break
    assert number == 7


def test_a_child_holds_nothing_of_its_parent(tmp_path):
    """It leaves the parent's blocks without effect, and uses the objects itself."""
    run_python("-c", FORK, cwd=tmp_path)


def test_beside_the_previous_release(server_urls, tmp_path, monkeypatch):
    """Both count the same attempts, and a bookmark follows what the old worker does."""
    monkeypatch.setattr("revstore_library.store.recipes.sync.search.FEW_CLAIMS", 0)
    monkeypatch.setattr(
        "revstore_library.store.recipes.sync.search.REVISIONS_PER_CLAIM", 1000
    )
    monkeypatch.delenv("REVSTORE_PREVIOUS", raising=False)
    *environment, _ = release(RELEASE, tmp_path)
    url = server_urls["http"]
    with revstore.connect(url) as store:
        store.delete(prefix="")
        queue = Queue(store, "jobs", ttl_s=600, backoff_s=600)
        for value in ("bad", "bad", "good"):
            queue.put(value)
        for job in queue.jobs(0):
            job.put_back()
        for number in (2, 3):
            store.delete(f"jobs/claims/{number:016}")  # The back-off ends.
        output = run_program(*environment, sys.executable, "-c", WORKER, url)
        assert output == "bad 3\ngood 3\n"
        store.delete(f"jobs/claims/{2:016}")
        taken = {(job.value, job.attempts) for job in queue.jobs(0)}
        assert taken == {(b"bad", 4), (b"from the old worker", 1)}
        store.delete(prefix="jobs/")
        for lease in store.leases():
            store.revoke(lease)


def test_beside_etcdctl(server_urls):
    """Each waits for the other."""
    etcdctl = tool("etcdctl") or pytest.skip(NO_TOOLS)
    url = server_urls["http"]
    with revstore.connect(url) as store:
        lock = Lock(store, "mixed")
        lock.acquire()
        command = [etcdctl, "--endpoints", url, "lock", "mixed"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, bufsize=0) as other:
            try:
                wait_for(lambda: store.count(prefix="mixed/") == 2, "etcdctl's key")
                assert not select([other.stdout], [], [], 0.1)[0]
                lock.release()
                assert other.stdout.readline().startswith(b"mixed/")
                assert not lock.acquire(0)
            finally:
                other.terminate()
            with lock:
                pass
