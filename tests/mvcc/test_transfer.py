"""Copying a store's contents between backends."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from tests.mvcc.generate import Generator
from tests.mvcc.harness import Harness, open_backend
from tests.mvcc.test_model import check_all, step

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend
from revstore.state.mvcc.records import encode_kv, encode_tombstone
from revstore.state.mvcc.state import StoreState
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import LEASE, log_key
from revstore.state.mvcc.transfer import LogLoader, StoreView

STEPS = 120


def move(harness: Harness, target: Backend) -> None:
    """Continue with a copy of the store in another backend."""
    harness.finish_readers()
    harness.flush()
    with harness.backend.snapshot() as snapshot:
        view = StoreView(snapshot)
        loader = LogLoader(target)
        for rows in view.log_rows():
            loader.add(rows)
        loader.finish(view.state)
        leases = view.system_scan(LEASE)
    harness.store.close()
    harness.backend.close()
    harness.backend = target
    harness.store = Store(target, harness.options)
    for key, value in leases:
        harness.store.system_put(LEASE, key, value)
    harness.store.flush()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_copy_behaves_like_original(
    make_backend: Callable[[], Backend], tmp_path: Path, seed: int
) -> None:
    """A copy matches the model before and after more writes, even mid-compaction."""
    random = Random(seed)
    make = Generator(random)
    harness = Harness(lambda: open_backend("memory", tmp_path), random)
    try:
        for _ in range(STEPS):
            step(harness, make, random)
        move(harness, make_backend())
        harness.make = make_backend
        check_all(harness, random)
        for _ in range(STEPS):
            step(harness, make, random)
        harness.compact_physically()
        check_all(harness, random)
        harness.check_tables()
    except BaseException as exc:
        exc.add_note(
            f"replay: pytest tests/mvcc/test_transfer.py -n 0 -k 'original and {seed}'"
        )
        raise
    finally:
        harness.close()


def test_key_that_etcd_changed_twice_in_a_revision(
    make_backend: Callable[[], Backend],
) -> None:
    """The history has every change, and the last one determines the state."""
    rows = [
        (log_key(2, 0, False), encode_kv(b"a", 2, 2, 1, b"old", 0)),
        (log_key(3, 0, False), encode_kv(b"a", 2, 3, 2, b"", 7)),
        (log_key(3, 1, False), encode_kv(b"b", 3, 3, 1, b"", 0)),
        (log_key(3, 2, True), encode_tombstone(b"a")),
        (log_key(4, 0, True), encode_tombstone(b"b")),
        (log_key(4, 1, False), encode_kv(b"b", 4, 4, 1, b"", 0)),
        (log_key(5, 0, False), encode_kv(b"a", 5, 5, 1, b"new", 0)),
    ]
    backend = make_backend()
    loader = LogLoader(backend)
    for row in rows:
        loader.add([row])
    loader.finish(StoreState())
    store = Store(backend)
    assert [event.kv for event in store.events(1, 10, 10**6)[0]] == [
        row for _, row in rows
    ]
    assert store.lease_keys(7) == []
    store.compact(5)
    while store.compaction_pending():
        if not store.compaction_step():
            store.flush()
    store.flush()
    with backend.snapshot() as snapshot:
        left = [row for part in StoreView(snapshot).log_rows() for row in part]
    assert left == [rows[5], rows[6]]
    store.close()
    backend.close()


def test_rows_out_of_order_are_rejected(tmp_path: Path) -> None:
    """Out-of-order history is treated as corruption."""
    row_key = (2).to_bytes(8, "big") + b"_" + bytes(8)
    backend = open_backend("memory", tmp_path)
    loader = LogLoader(backend)
    loader.add([(row_key, b"\x0a\x01a")])
    with pytest.raises(CorruptionError):
        loader.add([(row_key, b"\x0a\x01a")])
    loader.close()
