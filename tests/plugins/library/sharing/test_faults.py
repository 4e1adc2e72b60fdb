"""Eight processes share a store, while its owners are killed, frozen and ended."""

import multiprocessing
import os
import pickle
import signal
import time
from collections import defaultdict
from contextlib import suppress
from itertools import count
from random import Random

import psutil
import pytest

import revstore
from revstore_sim.linearizability import check, partitions
from tests.plugins.library.sharing import worker
from tests.support.differential.harness import SEED_VARIABLE, get_seed
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY

PROCESSES = 8
FAULTS = ("kill", "exit", "freeze", "freeze kill")
WORK_BYTES = (0, 1000, 30_000, 100_000)
"""How much the processes record before a fault. With 0, it may hit a takeover."""


class Trial:
    def __init__(self, root, seed, shared):
        self.root = root
        self._shared = shared
        self.running = {}
        self.kills = []
        """The times just before and just after each."""
        self._seed = seed
        self._numbers = count()
        self._context = multiprocessing.get_context("forkserver")
        preloaded = [worker.__name__, "revstore_embedded.sharing.sync"]
        self._context.set_forkserver_preload(preloaded)

    def fill(self):
        while len(self.running) < PROCESSES:
            name = f"p{next(self._numbers)}"
            arguments = self.root, name, self._seed, self._shared
            process = self._context.Process(
                target=worker.run, args=arguments, name=name
            )
            process.start()
            self.running[process.pid] = process

    def owner(self):
        """Return the process that holds the lock; it may still be opening the store."""
        with suppress(OSError, ValueError, psutil.NoSuchProcess):
            pid = int((self.root / "data/shared/owner").read_text())
            return self.running.get(pid) or self.owner_process(pid)
        return None

    def owner_process(self, pid):
        process = psutil.Process(pid)
        return process if f"{self.root}/data" in process.cmdline() else None

    def strike(self, fault, random):
        owner = wait_for(self.owner, "an owner")
        goal = self.recorded_bytes() + random.choice(WORK_BYTES)
        wait_for(lambda: self.recorded_bytes() >= goal, "more calls")
        if "freeze" in fault:
            os.kill(owner.pid, signal.SIGSTOP)
            self.await_timeout(owner, random.uniform(0.1, 1))
            assert self.owner() == owner
        if fault == "freeze":
            os.kill(owner.pid, signal.SIGCONT)
        elif fault == "exit":
            owner.terminate()
            self.reap(owner, 0)
        else:
            before = time.monotonic()
            owner.kill()
            self.reap(owner, -signal.SIGKILL)
            self.kills.append((before, time.monotonic()))
        if self._shared == "process":
            self.end_a_client(random)

    def end_a_client(self, random):
        """It may be the one that is starting the next owner."""
        client = random.choice(list(self.running.values()))
        client.kill()
        self.reap(client, -signal.SIGKILL)

    def recorded_bytes(self):
        return sum(path.stat().st_size for path in self.root.glob("*.record"))

    def await_timeout(self, owner, timeout_s):
        wait_for(lambda: psutil.Process(owner.pid).status() == "stopped", "the freeze")
        with pytest.raises(revstore.errors.Unavailable, match=f"pid {owner.pid}"):
            revstore.connect(f"shared://{self.root}/data", connect_timeout_s=timeout_s)

    def reap(self, process, exit_code):
        if process.pid not in self.running:
            wait_for(lambda: has_ended(process), "the owner's end")
            return
        process.join()
        assert process.exitcode == exit_code
        del self.running[process.pid]


def has_ended(process):
    with suppress(psutil.NoSuchProcess):
        # Its sockets stay open until its last thread has ended.
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    return True


def read_record(path):
    items = defaultdict(list)
    incomplete = FileNotFoundError, EOFError, pickle.UnpicklingError
    with suppress(*incomplete), path.open("rb") as file:
        while True:
            kind, item = pickle.load(file)
            items[kind].append(item)
    return items


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("shared", [True, "process"])
def test_history_is_linearizable(tmp_path, long_run, monkeypatch, shared):
    """No write is lost or doubled, no watch has a gap, and only a kill fails a call."""
    # Another test may have started the fork server, in another directory.
    monkeypatch.syspath_prepend(REPOSITORY)
    seed = get_seed(1)
    print(f"{SEED_VARIABLE}={seed}")  # noqa: T201
    random = Random(seed)
    faults = list(FAULTS) * (50 if long_run else 3)
    random.shuffle(faults)
    trial = Trial(tmp_path, seed, shared)
    try:
        for fault in faults:
            trial.fill()
            trial.strike(fault, random)
        survivors = list(trial.running.values())
        paths = [tmp_path / f"{process.name}.record" for process in survivors]
        wait_for(lambda: all(read_record(p)["start"] for p in paths), "the watches")
        with revstore.open(
            tmp_path / "data", shared=shared, call_timeout_s=120
        ) as store:
            store.put(worker.END_KEY, "")
            for process in survivors:
                trial.reap(process, 0)
            history = [(e.revision, e.key, e.value) for e in store.history(prefix="k/")]
    finally:
        for process in trial.running.values():
            process.kill()
    assert trial.owner() is None
    records = [read_record(path) for path in tmp_path.glob("*.record")]
    check_calls(records, history)
    for record in filter(None, records):
        assert not record["error"]
        expected = [change for change in history if change[0] > record["start"][0]]
        assert record["event"] == expected[: len(record["event"])]
        for begin, end in record["unknown"]:
            assert any(
                begin <= after and before <= end for before, after in trial.kills
            )


def check_calls(records, history):
    calls = {(c.client, c.begin): c for r in records if r for c in r["call"]}
    revisions = {value: revision for revision, _, value in history if value}
    assert len(revisions) == sum(bool(value) for _, _, value in history), (
        "applied twice"
    )
    acknowledged = [call for call in calls.values() if call.known]
    print(f"{len(acknowledged)} of {len(calls)} calls were acknowledged")  # noqa: T201
    assert acknowledged
    for call in acknowledged:
        for action in call.executed:
            assert action.kind != "put" or revisions[action.value] == call.revision
    for group in partitions([c for c in calls.values() if c.known or c.writes()]):
        verdict = check(group)
        assert verdict.linearizable, verdict.text
