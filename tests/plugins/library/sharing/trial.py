"""Runs processes on a shared store, and kills, freezes and ends its owners."""

import multiprocessing
import os
import pickle
import signal
import time
from collections import defaultdict
from contextlib import suppress
from itertools import count

import psutil
import pytest

import revstore
from tests.support.process import wait_for

FAULTS = ("kill", "exit", "freeze", "freeze kill")
WORK_BYTES = (0, 1000, 30_000, 100_000)
"""How much the processes record before a fault. With 0, it may hit a takeover."""


class Trial:
    def __init__(self, root, seed, shared, program, processes):
        """``program`` is a module whose ``run`` appends to its ``NAME.record``."""
        self._program = program
        self._processes = processes
        self.root = root
        self._shared = shared
        self.running = {}
        self.kills = []
        """The times just before and just after each."""
        self._seed = seed
        self._numbers = count()
        self._context = multiprocessing.get_context("forkserver")
        preloaded = [program.__name__, "revstore_library.embedded.sharing.sync"]
        self._context.set_forkserver_preload(preloaded)

    def fill(self):
        while len(self.running) < self._processes:
            name = f"p{next(self._numbers)}"
            arguments = self.root, name, self._seed, self._shared
            process = self._context.Process(
                target=self._program.run, args=arguments, name=name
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
