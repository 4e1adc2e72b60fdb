"""Tests for reads on the caller's thread during concurrent writes."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

import revstore
from revstore.errors import InvariantViolation
from revstore_library.embedded.lock_free_reads import FALLBACK, ROWS_MAX, HeadReader
from revstore_member.replica.mode import server_mode

ROUNDS = 150
READERS = 3
KEYS = [f"k{number}" for number in range(5)]


@pytest.fixture
def fast_switching() -> Iterator[None]:
    """Switch threads every few bytecodes."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_reader_never_sees_partial_transaction(
    tmp_path: Path, backend: str, fast_switching: None
) -> None:
    """Reads are atomic and monotonic, even during flushes."""
    violations: list[object] = []
    stop = threading.Event()
    with revstore.open(
        tmp_path / "data",
        backend=backend,
        flush_events=20,
        wal_options={"unsafe_no_fsync": True},
    ) as store:

        def write(number: int) -> None:
            store.put_many((key, str(number)) for key in KEYS)

        def read() -> None:
            newest = 0
            while not stop.is_set():
                for key in KEYS:
                    pair = store.get(key)
                    current = int(pair.value) if pair else -1
                    if current < newest:
                        violations.append((key, current, newest))
                    newest = max(newest, current)
                values = {pair.value for pair in store.range(prefix="k")}
                if len(values) != 1 or int(values.pop()) < newest:
                    violations.append((values, newest))

        write(0)
        readers = [threading.Thread(target=read) for _ in range(READERS)]
        for reader in readers:
            reader.start()
        for number in range(1, ROUNDS):
            write(number)
        stop.set()
        for reader in readers:
            reader.join()
    assert not violations, violations[:5]


def test_read_during_transaction_is_deferred(tmp_path: Path) -> None:
    """The store's thread serves the read once the transaction has finished."""
    results: list[bytes | None] = []
    with revstore.open(tmp_path / "data", backend="memory") as store:
        store.put("a", "old")
        assert store._head.get(b"a") is not FALLBACK

        class Fresh(set):
            def add(self, key: bytes) -> None:
                """Read while "b" is being created, after "a" has changed."""
                results.append(store._head.get(b"a"))
                super().add(key)

        overlay = store._head._replica.store.layers.active
        overlay.fresh = Fresh(overlay.fresh)
        store.txn(success=[revstore.Put("a", "new"), revstore.Put("b", "new")])
        assert results
        assert all(row is FALLBACK for row in results)
        assert store._head.get(b"a") is not FALLBACK


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_small_and_large_ranges_agree(tmp_path: Path, backend: str) -> None:
    """Ranges near the size limit for direct reads are correct, flushed or not."""
    with revstore.open(tmp_path / "data", backend=backend) as store:
        keys = [b"%04d" % number for number in range(ROWS_MAX + 3)]
        store.put_many((key, key) for key in keys)
        for _ in range(2):
            # The first read gives this thread a read view.
            for count in (0, 1, 2, *range(ROWS_MAX - 2, ROWS_MAX + 4)):
                end = keys[count] if count < len(keys) else b"a"
                pairs = store.range(start=b"0", end=end)
                assert [pair.key for pair in pairs] == keys[:count]
                limited = [pair.key for pair in store.range(limit=count or 1)]
                assert limited == keys[: count or 1]
            store.sync()
            assert len(list(store.range())) == len(keys)
        store.put("0001", "new")
        store.delete("0002")
        actual = [(pair.key, pair.value) for pair in store.range(limit=3)]
        assert actual == [(b"0000", b"0000"), (b"0001", b"new"), (b"0003", b"0003")]


def test_mode_with_steps_is_rejected() -> None:
    """A lock-free read would return keys that an unfinished deletion has removed."""
    with pytest.raises(InvariantViolation):
        HeadReader(Mock(mode=server_mode()))
