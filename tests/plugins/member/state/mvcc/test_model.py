"""Random histories on every backend, compared with the model at every step."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from math import inf
from pathlib import Path
from tempfile import gettempdir

import pytest

from revstore.proto import rpc_pb2
from revstore_member.state.apply import txn
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.reads import counts
from revstore_member.state.mvcc.rows import parked
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import LEASE
from revstore_member.state.mvcc.writes import deletions, layers, write
from tests.plugins.member.state.mvcc.harness import Harness, MakeBackend
from tests.support.requests.random_kv import Generator
from tests.support.store import memory_backend


def random_step(harness: Harness) -> None:
    random, model = harness.random, harness.model
    requests, revision = Generator(random), model.revision
    compact_at = random.randint(
        max(model.compact_revision - 1, revision - 20), revision + 1
    )
    maybe_readable = random.randint(max(model.compact_revision - 1, -1), revision + 1)
    readable = random.choice([0, harness.readable_revision()])
    actions: dict[Callable[[], object], int] = {
        lambda: harness.apply(requests.put()): 30,
        lambda: harness.apply(requests.delete()): 8,
        lambda: harness.apply(requests.txn(revision)): 12,
        lambda: harness.apply(requests.puts()): 6,
        lambda: harness.apply(rpc_pb2.LeaseGrantRequest(ID=random.choice([7, -3]))): 4,
        lambda: harness.apply(rpc_pb2.CompactionRequest(revision=compact_at)): 4,
        harness.begin_flush: 6,
        harness.end_flush: 6,
        harness.flush: 3,
        lambda: harness.crash(reopen=random.random() < 0.3): 3,
        harness.store.compaction_step: 4,
        lambda: harness.start_reader(harness.range_reader(requests.range(readable))): 2,
        lambda: harness.start_reader(harness.hash_reader()): 1,
        harness.step_reader: 6,
        lambda: harness.check_range(requests.range(0)): 3,
        lambda: harness.check_range(requests.range(maybe_readable)): 3,
        harness.check_gets: 2,
    }
    random.choices(list(actions), list(actions.values()))[0]()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_history_matches_model(
    make_backend: MakeBackend, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reads match the model across puts, deletes, flushes, compactions and crashes."""
    if seed % 2:
        # Index every other version, and keep no deleted rows in events.
        monkeypatch.setattr(write, "INDEX_MASK", 1)
        monkeypatch.setattr(write, "PREV_BYTES_MAX", -1)
        monkeypatch.setattr(deletions, "CHUNK_BYTES", 20)
        # Use tiny steps, so that every range needs several.
        monkeypatch.setattr(layers, "COUNT_KEYS", 2)
        monkeypatch.setattr(counts, "BLOCK_KEYS", 1)
        monkeypatch.setattr(layers, "PAGE_ROWS", 3)
        monkeypatch.setattr(write, "PAGE_ROWS", 2)
        monkeypatch.setattr(txn, "YIELD_AFTER_ROWS", 2)
        monkeypatch.setattr(parked, "STEP_ROWS", 1)
        monkeypatch.setattr(parked, "STEP_BYTES", 20)
    with closing(Harness(make_backend, seed)) as harness:
        for turn in range(5):
            # The disk has room always, never, or every other turn.
            harness.room_bytes = (inf, 0, inf if turn % 2 else 0)[seed % 3]
            for _ in range(50):
                random_step(harness)
            harness.check_all()
        harness.check_tables()
        harness.check_all()


def migrate(harness: Harness, make_backend: MakeBackend) -> None:
    """Switch the harness to a copy of its store in another backend."""
    harness.finish_readers()
    harness.flush()
    with harness.backend.snapshot() as snapshot:
        view, target = StoreView(snapshot), make_backend()
        loader = LogLoader(target, Path(gettempdir()))
        for rows in view.log_batches():
            loader.add(rows)
        loader.finish(view.state)
        leases = view.system.scan(LEASE)
    harness.close()
    harness.backend, harness.make_backend = target, make_backend
    harness.store = Store(target, harness.options)
    for key, value in leases:
        harness.store.system.put(LEASE, key, value)
    harness.store.flushes.flush()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_copy_behaves_like_original(make_backend: MakeBackend, seed: int) -> None:
    """A copy matches the model before and after more writes, even mid-compaction."""
    with closing(Harness(memory_backend, seed)) as harness:
        harness.room_bytes = 0 if seed % 2 else inf
        for step in range(240):
            if step == 120:
                migrate(harness, make_backend)
                harness.check_all()
            random_step(harness)
        harness.check_tables()
        harness.check_all()
