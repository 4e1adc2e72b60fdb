"""A store with rows in every keyspace, and all the ways to read it."""

from __future__ import annotations

from functools import partial
from random import Random

from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.types import ConfState
from revstore_member.backup.save import Backup
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.hashing import hash_rows
from revstore_member.state.mvcc.checks.scrub import Scrub, check_view
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.store import Store
from revstore_member.state.snapshot.writer import describe, write_snapshot
from tests.support.store import ALL, all_keys, delete, put


def key_of(number):
    return b"/k/%04d" % number


def change(store, random: Random, keys):
    """Put, lease or delete a random key, or a few."""
    key, kind = key_of(random.randrange(keys)), random.random()
    if kind < 0.8:
        put(store, key, random.randbytes(random.randrange(100)), 7 * (kind < 0.2))
    else:
        delete(store, key, key_of(int(key[3:]) + 3) if kind > 0.95 else b"")
    store.set_applied(store.applied_index + 1, 1)


def populate(backend, keys):
    store, random = Store(backend), Random(keys)
    ClusterState(store).set_conf_state(ConfState(voters=(1,)))
    store.system.put(tables.LEASE, tables.lease_key_prefix(7), b"\x08\x07\x10\x09")
    for number in range(keys):
        put(store, key_of(number), b"first value %04d" % number * 5)
    for _ in range(keys):
        change(store, random, keys)
    store.flushes.flush()
    store.close()


def lease_keys(store):
    keys = []
    finish(store.read_lease_keys(7, keys.extend))
    return sorted(keys)


def reads(store, keys):
    """Return the reads that clients can cause, by name."""
    old, lo, hi = keys + 5, key_of(keys // 4), key_of(keys - 2)
    queries = {
        "all": ALL,
        "old": all_keys(old),
        "part": RangeQuery(lo, hi),
        "limit": RangeQuery(lo, hi, limit=3),
        "count": RangeQuery(lo, hi, count_only=True),
        "keys": RangeQuery(lo, hi, keys_only=True),
    }
    return {
        **{name: partial(store.range, query) for name, query in queries.items()},
        **{f"get {n}": partial(store.get, key_of(n)) for n in range(keys)},
        **{f"old {n}": partial(store.get, key_of(n), old) for n in range(0, keys, 3)},
        "events": partial(store.events, 2, 10**6, 10**9),
        "hash": store.hash_kv,
        "lease": partial(store.system.lease_exists, 7),
        "lease keys": partial(lease_keys, store),
        "members": partial(store.system.scan, tables.CLUSTER),
    }


def exports(backend):
    """Return the reads that copy or cover the whole store, by name."""

    def on_view(read):
        with backend.snapshot() as view:
            return read(view)

    return {
        name: partial(on_view, read)
        for name, read in {
            "snapshot": lambda view: list(write_snapshot(view, describe(view, 1, 1))),
            "backup": lambda view: list(Backup(view).steps())[-1],
            "rows hash": lambda view: finish(hash_rows(view)),
        }.items()
    }


def answers(named_reads):
    """Run the reads; those that find damage return the error."""
    results = {}
    for name, read in named_reads.items():
        try:
            results[name] = read()
        except CorruptionError as exc:
            results[name] = exc
    return results


def failures(actual, expected):
    """Assert that every answer is right or an error; return the errors."""
    errors = {n: a for n, a in actual.items() if isinstance(a, CorruptionError)}
    assert [n for n in actual if n not in errors and actual[n] != expected[n]] == []
    return errors


def scrub(backend, rows=50):
    walk, found = Scrub(checked(backend)), []
    while not walk.done:
        found += walk.step(rows)
    walk.close()
    return found


def check(backend):
    with backend.snapshot() as view:
        return [finding for part in check_view(view) for finding in part.findings]
