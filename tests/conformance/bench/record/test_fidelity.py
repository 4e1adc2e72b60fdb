"""A recording, when it is replayed, gives a real server the load that was recorded.

The applications use the client library, and know nothing of workloads. Both loads are
counted in the same way, from the server's metrics and its history.
"""

import asyncio
import os
from collections import Counter
from contextlib import closing
from itertools import groupby
from random import Random

import pytest

import revstore
from revstore import Compare, Get, Put
from revstore_bench import remote
from revstore_bench.operations import Generator, Operation
from revstore_bench.record import glimpse
from revstore_bench.record.scrape import read_metrics
from revstore_bench.servers import BenchCluster
from revstore_bench.subjects import parse_subject
from revstore_bench.workload import to_toml
from tests.support.etcd import needs_etcd

pytestmark = pytest.mark.slow

CALLS = 2500
REPLAYED_CALLS = 10_000
ROUND_CALLS = 1000
METHODS = ("Range", "LeaseGrant", "LeaseRevoke")


class Shop:
    """A read-only catalogue, beside small events that end with their lease."""

    prefixes = ("/catalogue/", "/events/")

    def __init__(self, store):
        self.store = store
        for first in range(0, 2000, 100):
            numbers = range(first, first + 100)
            store.put_many({f"/catalogue/{n:06}": os.urandom(8000) for n in numbers})
        self.leases = []
        self.events = 0
        for _ in range(400):
            self.add_event()

    def add_event(self):
        if self.events % 10 == 0:
            self.leases.append(self.store.lease(3600))
        if len(self.leases) > 40:
            self.leases.pop(0).revoke()
        key = f"/events/{self.events:09}"
        self.store.put(key, os.urandom(100), lease=self.leases[-1])
        self.events += 1

    def call(self, random):
        if random.random() < 0.25:
            self.add_event()
        else:
            self.store.get(f"/catalogue/{random.randrange(2000):06}")


class Registry:
    """Large objects that are listed, small ones that change, and leased heartbeats."""

    prefixes = ("/registry/images/", "/registry/pods/", "/registry/nodes/")

    def __init__(self, store):
        self.store = store
        store.put_many({f"/registry/images/{n:04}": bytes(9000) for n in range(100)})
        for space in range(10):
            pods = {self.pod(space, n): os.urandom(1500) for n in range(100)}
            store.put_many(pods)
        self.leases = [store.lease(3600) for _ in range(20)]
        for n, lease in enumerate(self.leases):
            store.put(f"/registry/nodes/node-{n:03}", "ready", lease=lease)

    def pod(self, space, number):
        return f"/registry/pods/team{space}/web-{number:03}"

    def call(self, random):
        store, draw, n = self.store, random.random(), random.randrange(20)
        pod = self.pod(random.randrange(10), random.randrange(100))
        if draw < 0.05:
            list(store.range(start=f"/registry/images/{n:04}", limit=10))
        elif draw < 0.45:
            store.get(pod)
        elif draw < 0.65:
            value = os.urandom(random.randint(500, 2500))
            store.txn([Compare.version(pod, ">", 0)], [Put(pod, value)], [Get(pod)])
        elif draw < 0.85:
            key = f"/registry/nodes/node-{n:03}"
            store.put(key, os.urandom(40), lease=self.leases[n])
        else:
            store.keep_alive(self.leases[n].id)


class Hashes:
    """Keys without prefixes: documents are read, and a few counters are written."""

    prefixes = ()

    def __init__(self, store):
        self.store = store
        self.keys = [Random(n).randbytes(16).hex() for n in range(1520)]
        for first in range(20, 1520, 100):
            keys = self.keys[first : first + 100]
            store.put_many({key: os.urandom(4000) for key in keys})
        store.put_many(dict.fromkeys(self.keys[:20], "0"))

    def call(self, random):
        draw = random.random()
        if draw < 0.7:
            self.store.get(random.choice(self.keys[20:]))
        elif draw < 0.97:
            self.store.put(random.choice(self.keys[:20]), os.urandom(8))
        else:
            new = {random.randbytes(16).hex(): os.urandom(60) for _ in range(20)}
            self.store.put_many(new)


def count_load(member, store, load):
    """Return the calls of each kind and the bytes written, per 100 calls."""
    first, before = store.put("mark", "").revision + 1, read_metrics(member.url)
    load()
    after, last = read_metrics(member.url), store.put("mark", "").revision
    counts = Counter({name: after[name] - before[name] for name in METHODS})
    renewed = "etcd_debugging_lease_renewed_total"
    counts["renew"] = after[renewed] - before[renewed]
    size = 0
    with store.watch(prefix="", start_revision=first) as watcher:
        for revision, same in groupby(watcher, lambda event: event.revision):
            if revision == last:
                break
            pairs = [event.kv for event in same]
            # The end of a lease counts as a deletion too, on both sides.
            counts[{0: "delete", 1: "insert"}.get(pairs[0].version, "put")] += 1
            size += sum(len(kv.key + kv.value) for kv in pairs if kv.version)
    calls = counts.total()
    return {name: 100 * n / calls for name, n in (counts + Counter(size=size)).items()}


def replay(member, store, workload):
    generator = Generator(workload)
    with closing(remote.Clients(member.port, 16)) as clients:

        def send(operations):
            clients.run([remote.make_request(each) for each in operations])

        def run_rounds(calls):
            for _ in range(calls // ROUND_CALLS):
                send(generator.take(ROUND_CALLS))

        send(Operation("grant", number=n + 1) for n in range(workload.leases))
        send(map(generator.write, generator.fill()))
        run_rounds(ROUND_CALLS)  # The warm-up grants the leases that are revoked next.
        return count_load(member, store, lambda: run_rounds(REPLAYED_CALLS))


@pytest.mark.sample("Shop-lmdb")
@pytest.mark.parametrize("backend", ["lmdb", pytest.param("etcd", marks=needs_etcd)])
@pytest.mark.parametrize("application", [Shop, Registry, Hashes])
def test_replay_is_within_a_quarter(
    application, backend, record, tmp_path, monkeypatch
):
    """That holds for each kind of call, and for the bytes written."""
    random = Random(0)
    watch = glimpse._Reader.watch

    def work():
        for _ in range(CALLS):
            program.call(random)

    async def watch_under_load(*arguments):
        watching = asyncio.ensure_future(watch(*arguments))
        while not watching.done():
            await asyncio.to_thread(program.call, random)

    monkeypatch.setattr(glimpse, "EVENTS_MAX", 2000)
    monkeypatch.setattr(glimpse._Reader, "watch", watch_under_load)
    subject, flags = parse_subject(backend), ["--unsafe-no-fsync"]
    with closing(BenchCluster(subject, tmp_path, flags=flags)) as cluster:
        (member,) = cluster.members
        with revstore.connect(member.url) as store:
            program = application(store)
            workload = record(member.url, work, "--names", "--seconds", "600")
            real = count_load(member, store, work)
            replayed = replay(member, store, workload)
    figures = {name: f"{real[name]:.4g}, {replayed.get(name, 0):.4g}" for name in real}
    print(to_toml(workload), "real, replayed:", figures)  # noqa: T201
    assert replayed == pytest.approx(real, rel=0.25)
    assert workload.runs_on == ("" if backend == "etcd" else backend)
    if backend != "etcd":
        assert {prefix.title for prefix in workload.prefixes} == {*application.prefixes}
