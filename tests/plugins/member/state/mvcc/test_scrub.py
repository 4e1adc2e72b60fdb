"""Scrubs of a store that keeps changing."""

from __future__ import annotations

from contextlib import closing
from io import BytesIO
from random import Random
from unittest.mock import patch

import pytest

from revstore_member.state.mvcc.checks.scrub import Scrub
from revstore_member.state.mvcc.store import Store
from revstore_member.state.snapshot.install import Installation
from tests.plugins.member.state.mvcc import damaged
from tests.plugins.member.state.mvcc.damaged import exports
from tests.support.store import compact, memory_backend, put

KEYS = 30


def populated(engine):
    damaged.populate(engine, KEYS)
    return engine


@pytest.mark.slow
@pytest.mark.sample(every=4)
@pytest.mark.parametrize("seed", range(3))
def test_scrub_follows_writes(backend, seed):
    """Writes, compactions and installs cause no false findings."""
    store, twin = Store(populated(backend)), Store(populated(memory_backend()))
    snapshot = b"".join(exports(backend)["snapshot"]())
    random, scrub, passes = Random(seed), Scrub(store.backend), 0
    for step in range(200):
        change_seed, is_compaction = random.random(), random.random() < 0.05
        for each in (store, twin):
            damaged.change(each, Random(change_seed), KEYS)
            if is_compaction and each.revision > each.compact_revision:
                compact(each)
        store.flushes.flush(sync=False)
        assert store.range(damaged.ALL) == twin.range(damaged.ALL)
        assert scrub.step(random.randint(1, 20)) == []
        if scrub.done:
            scrub.close()
            scrub, passes = Scrub(store.backend), passes + 1
        if step % 70 == 69:
            store.suspend()
            with closing(Installation(store.backend, BytesIO(snapshot))) as install:
                while not install.step():
                    assert scrub.step() == []
            store.reload()
            twin = Store(populated(memory_backend()))
    assert passes > 2
    assert store.backend.damage is None
    assert not damaged.check(backend)
    store.close()


def test_scrub_steps_are_bounded_and_never_wait():
    """A step reads at most its rows, and nothing while a flush is writing."""
    damaged.populate(engine := memory_backend(), KEYS)
    store = Store(engine)
    scrub, write = Scrub(store.backend), engine.write
    with patch.object(engine, "write", lambda *args: (scrub.step(), write(*args))):
        put(store, b"k")
        store.flushes.flush()
    assert scrub.rows == 0
    while not scrub.done:
        before = scrub.rows
        scrub.step(7)
        assert scrub.rows - before <= 7
    assert scrub.rows == scrub.rows_total
