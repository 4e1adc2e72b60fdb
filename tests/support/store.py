"""Helpers for tests that use the MVCC store directly."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any, TypeVar

from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore.proto.kv_pb2 import KeyValue
from revstore.types import ApplyResult
from revstore_member.state.mvcc.checks.hashing import hash_rows
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES, LEASE, lease_key_prefix
from revstore_memory.backend import MemoryBackend

T = TypeVar("T")

ALL = RangeQuery(b"\x00", b"\x00")


def all_keys(revision: int) -> RangeQuery:
    return RangeQuery(b"\x00", b"\x00", revision=revision)


def outcome(function: Callable[..., T], *args: Any) -> T | ApiError:
    """Return the function's result, or the ApiError it raises."""
    try:
        return function(*args)
    except ApiError as exc:
        return exc


def memory_backend() -> MemoryBackend:
    return MemoryBackend(KEYSPACES)


def memory_store(**options: Any) -> Store:
    return Store(memory_backend(), StoreOptions(**options))


def put(store: Store, key: bytes, value: bytes = b"v", lease: int = 0) -> int:
    txn = store.begin()
    txn.put(key, value, lease)
    return txn.commit()


def put_keys(store: Store, *keys: bytes) -> int:
    txn = store.begin()
    for key in keys:
        txn.put(key, b"v")
    return txn.commit()


def delete(store: Store, key: bytes, end: bytes = b"") -> int:
    txn = store.begin()
    finish(txn.delete(key, end, None))
    return txn.commit()


def get_kv(store: Store, key: bytes, revision: int = 0) -> KeyValue:
    row = store.get(key, revision)
    assert row is not None
    return KeyValue.FromString(row)


def add_lease(store: Store, lease: int) -> ApplyResult:
    store.system.put(LEASE, lease_key_prefix(lease), b"granted")
    return ApplyResult(store.revision, b"")


def compact(store: Store, revision: int = 0) -> None:
    """Compact physically, by default at the current revision."""
    store.compact(revision or store.revision)
    finish_compaction(store)


def finish_compaction(store: Store, flush: bool = True) -> None:
    steps = count()
    while store.compaction_pending():
        assert next(steps) < 10_000, "the compaction is stuck"
        if not store.compaction_step():
            store.flushes.flush()
    if flush:
        store.flushes.flush()


def hash_all(store: Store) -> int:
    """Flush a store and return its Maintenance.Hash."""
    store.flushes.flush()
    return finish(hash_rows(store.backend.snapshot()))
