"""Mirrors of a real cluster under faults, against a model of the states it has had."""

from __future__ import annotations

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from math import inf
from random import Random

import pytest

import revstore
import revstore.aio
from revstore import Compare, Delete, Put
from revstore.errors import ApiError, Unavailable
from tests.support.faults.faulty_cluster import faulty_cluster
from tests.support.process import wait_for

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(600)]

SEED = int(os.environ.get("REVSTORE_FAULT_SEED", "1"))
KEYS = [b"%03d" % number for number in range(200)]
STAMP = b"stamp"
MAX_LAG_S = 1.0
POLL_S = 0.02


def values(pairs):
    return {pair.key: pair.value for pair in pairs}


class Writer:
    """Changes several keys at a time, and gives each state a stamp of its own.

    Each write depends on the stamp before it, so the state that it gives is known even
    if its outcome is not.
    """

    def __init__(self, client):
        self.client = client
        self.random = Random(SEED)
        self.stamps = (b"%d" % number for number in count())
        self.states = {None: {}}
        self.ends = {}
        """By stamp, the revisions that replaced it; infinite if unknown."""
        self.writes = 0
        self.revision = 0

    def write(self):
        keys = self.client.namespace("m/")
        old = values(keys.range())
        stamp = next(self.stamps)
        chosen = self.random.sample(KEYS, 12)
        puts = dict.fromkeys([STAMP, *chosen[4:]], stamp)
        kept = {key: value for key, value in old.items() if key not in chosen}
        self.states[stamp] = kept | puts
        ends = self.ends.setdefault(old.get(STAMP), {})
        ends[stamp] = inf
        unchanged = Compare.version(STAMP, "=", 0)
        if STAMP in old:
            unchanged = Compare.value(STAMP, "=", old[STAMP])
        steps = [*map(Put, puts, puts.values()), *map(Delete, chosen[:4])]
        if result := keys.txn([unchanged], steps):
            ends[stamp] = self.revision = result.revision
            self.writes += 1
        self.client.put("elsewhere", stamp)

    def run(self, stop):
        while not stop.wait(POLL_S):
            with suppress(ApiError, Unavailable):
                self.write()

    def advance(self, writes=5):
        goal = self.writes + writes
        wait_for(lambda: self.writes >= goal, "writes", poll_s=POLL_S)


class Observer:
    """Records what a mirror shows, and keeps a dict from the changes that it reports."""

    def __init__(self):
        self.mirror = None
        self.shown = []
        self.reported = {}
        self.may_run = threading.Event()
        self.may_run.set()

    def note(self, snapshot):
        previous = self.shown[-1] if self.shown else None
        for change in snapshot.changes_since(previous):
            assert self.reported.pop(change.key, None) == change.old != change.new
            if change.new is not None:
                self.reported[change.key] = change.new
        self.shown.append(snapshot)

    def run(self, client, stop):
        with client.namespace("m/").mirror(max_lag_s=MAX_LAG_S) as self.mirror:
            while not stop.is_set():
                self.note(self.mirror.snapshot())
                self.mirror.next_snapshot(self.shown[-1], 0.1)

    async def run_async(self, urls, stop):
        async with (
            revstore.aio.connect(urls, timeout_s=2, connect_timeout_s=60) as client,
            client.with_options(serializable=True, timeout_s=10)
            .namespace("m/")
            .mirror(max_lag_s=MAX_LAG_S) as self.mirror,
        ):
            while not stop.is_set():
                self.may_run.wait()  # This freezes the mirror and its client.
                self.note(self.mirror.snapshot())
                await self.mirror.next_snapshot(self.shown[-1], 0.1)

    @contextmanager
    def frozen(self):
        self.may_run.clear()
        try:
            wait_for(lambda: not self.mirror.in_sync, "a lag", poll_s=POLL_S)
            yield
        finally:
            self.may_run.set()

    def has(self, stamp):
        pair = self.reported.get(STAMP)
        return pair is not None and int(pair.value) >= int(stamp)

    def check(self, writer):
        for snapshot in self.shown:
            state = values(snapshot)
            stamp = state.get(STAMP)
            assert state == writer.states[stamp], f"REVSTORE_FAULT_SEED={SEED}"
            assert all(pair.mod_revision <= snapshot.revision for pair in snapshot)
            if ends := writer.ends.get(stamp):
                assert snapshot.revision < max(ends.values())


def watched_member(cluster, client):
    streams = client._connection.inner.owner.resources.streams.values()
    url = wait_for(lambda: [s._current for s in streams if s._current], "a stream")[
        0
    ].url
    return cluster.members[cluster.urls.index(url)]


def inject_faults(cluster, client, writer, observers, exact):
    def follow():
        writer.advance()
        stamp = next(reversed(writer.states))
        wait_for(lambda: all(o.has(stamp) for o in observers), "the mirrors")

    follow()
    with cluster.killed(cluster.leader()):
        follow()
    # That member still serves its watches, which just stay quiet.
    with cluster.partitioned(watched_member(cluster, client)):
        follow()
    with observers[-1].frozen():
        writer.advance(20)
        cluster.compact()
    follow()

    backup = cluster.backup()
    follow()
    with observers[-1].frozen():
        lost = writer.revision
        cluster.restore(backup, exact=exact)
        # The frozen client finds a revision that looks like its own store's.
        wait_for(lambda: writer.advance() or writer.revision > lost + 10, "writes")
    follow()


@pytest.mark.sample("revstore-exact", "etcd-exact")
@pytest.mark.parametrize("case", ["revstore-exact", "revstore-jump", "etcd-exact"])
def test_mirrors_show_only_the_stores_states(tmp_path, case):
    """They go on through each fault, and end equal to the store."""
    kind, revisions = case.split("-")
    stop_writing, stop_reading = threading.Event(), threading.Event()
    with ExitStack() as stack:
        cluster = stack.enter_context(faulty_cluster(tmp_path, kind))
        client = stack.enter_context(cluster.connect())
        writer = Writer(
            stack.enter_context(cluster.connect()).with_options(timeout_s=2)
        )
        observers = [Observer(), Observer()]
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop_writing.set)
        stack.callback(stop_reading.set)
        writing = pool.submit(writer.run, stop_writing)
        reading = [
            pool.submit(observers[0].run, client, stop_reading),
            pool.submit(
                asyncio.run, observers[1].run_async(cluster.urls, stop_reading)
            ),
        ]
        inject_faults(cluster, client, writer, observers, revisions == "exact")
        stop_writing.set()
        writing.result()
        writer.client = client
        writer.write()  # No write with an unknown outcome can succeed after this.
        final = {pair.key: pair for pair in client.namespace("m/").range()}
        wait_for(lambda: all(o.reported == final for o in observers), "the final state")
        wait_for(lambda: all(o.mirror.in_sync for o in observers), "being in sync")

        with cluster.unreachable():
            wait_for(lambda: not any(o.mirror.in_sync for o in observers), "the lag")
            assert not observers[0].mirror.wait(timeout_s=0.1)
            assert list(observers[0].mirror.snapshot()) == list(final.values())
        stop_reading.set()
        for future in reading:
            future.result()
    for observer in observers:
        observer.check(writer)
