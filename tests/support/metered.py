"""A store whose backend counts the rows that it reads, and takes time for each."""

from collections import Counter

from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from revstore_memory.backend import MemorySnapshot
from tests.support.clock import ManualClock
from tests.support.store import memory_backend


class Meter:
    """Measures the reads of every memory backend."""

    def __init__(self, monkeypatch, clock=None):
        self.clock = clock or ManualClock()
        self.rows = Counter()
        """By keyspace. A lookup counts even if it finds nothing."""
        self.bytes = 0
        self.row_s = lambda key: 0.0
        """The time that reading a row takes."""
        scan, get = MemorySnapshot.scan, MemorySnapshot.get

        def metered_scan(view, keyspace, *args, **options):
            for pairs in scan(view, keyspace, *args, **options):
                for pair in pairs:
                    self._note(keyspace, *pair)
                yield pairs

        def metered_get(view, keyspace, key):
            value = get(view, keyspace, key)
            self._note(keyspace, key, value or b"")
            return value

        def metered_get_many(view, keyspace, keys):
            return [metered_get(view, keyspace, key) for key in keys]

        monkeypatch.setattr(MemorySnapshot, "scan", metered_scan)
        monkeypatch.setattr(MemorySnapshot, "get", metered_get)
        monkeypatch.setattr(MemorySnapshot, "get_many", metered_get_many)
        # The defaults go through ``scan``.
        monkeypatch.setattr(MemorySnapshot, "scan_keys", Snapshot.scan_keys)
        monkeypatch.setattr(MemorySnapshot, "count_some", Snapshot.count_some)

    def _note(self, keyspace, key, value):
        self.rows[keyspace] += 1
        self.bytes += len(value)
        self.clock.time += self.row_s(key)

    def open_store(self, **options):
        store = Store(memory_backend(), StoreOptions(**options))
        store.pace.use_clock(self.clock.now)
        return store

    def take(self):
        """Return the rows that were read since the last call."""
        rows, self.rows, self.bytes = self.rows, Counter(), 0
        return rows
