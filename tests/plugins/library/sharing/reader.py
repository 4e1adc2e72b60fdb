"""A process of ``test_copy_model``: reads a few keys over and over, and changes some.

Each process shows the others the highest revision that it knows of. The highest of those
is the *floor*: a read that starts later must not return an earlier state.
"""

import mmap
import os
import pickle
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import revstore

KEYS = [b"k/%d" % number for number in range(6)]
READS_PER_WRITE = 60
THREADS = 2
FLOORS_BYTES = 8 * THREADS * 128


def run(root, name, seed, shared):
    """Work until SIGTERM."""
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    record = os.open(root / f"{name}.record", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    with (root / "floors").open("r+b") as file:
        floors = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    def work(thread):
        random = Random(f"{seed}/{name}/{thread}")
        place = THREADS * int(name[1:]) + thread
        while not signals:
            with suppress(revstore.OutcomeUnknown):
                floors[place] = write(store, random)
            reads = read(store, random, floors, place)
            os.write(record, pickle.dumps(("reads", (*reads, store.revision))))

    with (
        revstore.open(root / "data", shared=shared, call_timeout_s=120) as store,
        ThreadPoolExecutor(THREADS) as pool,
    ):
        list(pool.map(work, range(THREADS)))


def write(store, random):
    key = random.choice(KEYS)
    kind = random.choice(("put", "put", "many", "delete", "ttl", "lease"))
    if kind == "many":
        return store.put_many(dict.fromkeys(random.sample(KEYS, 3), "")).revision
    if kind == "delete":
        return store.delete(key).revision
    if kind == "lease":
        with store.lease(600) as lease:
            store.put(key, "", lease=lease)
            store.get(key)
        return store.revision
    return store.put(key, "", ttl_s=0.01 if kind == "ttl" else None).revision


def read(store, random, floors, place):
    """Return each (key, revision or None) with its highest floor, and the copy's hits."""
    results = {}
    previous = {}
    hits = 0
    for key in random.choices(KEYS, k=READS_PER_WRITE):
        floor = max(floors)
        pair = store.get(key)
        results[key, pair and pair.mod_revision] = floor
        if pair is not None:
            floors[place] = max(floors[place], pair.mod_revision)
            hits += pair is previous.get(key)
        previous[key] = pair
    return results, hits
