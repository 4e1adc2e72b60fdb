"""Engines in memory that assert what ``EngineBackend`` promises to its subclasses."""

from bisect import bisect_left
from threading import get_ident

from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import BackendCapabilities, Durability
from revstore.interfaces.engine import EngineBackend, EngineView
from tests.support.plugins.registration import make_hook


class StrictView(EngineView):
    def __init__(self, owner):
        self.owner = owner
        self.rows = owner.rows
        self.keys = sorted(self.rows)
        self.cursors = 0
        owner.views.add(self)

    def get(self, keyspace, key):
        assert self in self.owner.views
        self.owner.check_keys(key)
        return memoryview(self.rows[key]) if key in self.rows else None

    def iterate(self, keyspace, lo, hi, reverse):
        assert self in self.owner.views
        assert lo < hi
        self.owner.check_keys(lo, hi)
        keys = self.keys[bisect_left(self.keys, lo) : bisect_left(self.keys, hi)]
        self.cursors += 1
        try:
            for key in reversed(keys) if reverse else keys:
                yield bytearray(key), memoryview(self.rows[key])
        finally:
            self.cursors -= 1

    def close(self):
        assert not self.cursors
        self.owner.views.remove(self)


class FlatEngine(EngineBackend):
    """Has one key space and no empty key. Opens by replaying ``log``, a list."""

    capabilities = BackendCapabilities(durability_max=Durability.SYNC, persistent=False)

    def __init__(self, directory, keyspaces, log=None):
        self.log = [] if log is None else log
        super().__init__(directory, keyspaces)

    def check_keys(self, *keys):
        assert all(0 < len(key) <= (self.key_bytes_max or len(key)) for key in keys)

    def open_engine(self, create):
        self.rows = {}
        self.views = set()
        for batch in self.log:
            self.apply(batch)

    def commit(self, batch):
        self.apply(batch)
        self.log.append(batch)

    def apply(self, batch):
        rows = dict(self.rows)
        for changes in batch.keyspaces.values():
            self.check_keys(*changes.deletes, *dict(changes.puts))
            for lo, hi in changes.delete_ranges:
                assert self.has_range_deletes
                assert lo < hi
                rows = {key: rows[key] for key in rows if not lo <= key < hi}
            for key in changes.deletes:
                rows.pop(key, None)
            rows.update(changes.puts)
        self.rows = rows

    def open_view(self):
        return StrictView(self)

    def close_engine(self):
        assert not self.views


class ShortKeyEngine(FlatEngine):
    key_bytes_max = 543  # Splits keys at a length that the conformance suite tries.


class RangeEngine(FlatEngine):
    """Deletes ranges itself, and has its views reopened before every commit."""

    has_range_deletes = True

    def merge_log(self):
        return True


class Bound:
    """Asserts that one thread creates an object and calls all its methods."""

    def __init__(self, target):
        self.target = target
        self.thread = get_ident()

    def __getattr__(self, name):
        assert get_ident() == self.thread
        return getattr(self.target, name)


class BoundEngine(FlatEngine):
    """Has handles that belong to a thread, which may have only one of them."""

    has_thread_affinity = True

    def open_engine(self, create):
        super().open_engine(create)
        self.handle = Bound(super())
        self.bound_views = []

    def commit(self, batch):
        self.handle.commit(batch)

    def open_view(self):
        self.bound_views = [v for v in self.bound_views if v.target in self.views]
        assert get_ident() not in [b.thread for b in (self.handle, *self.bound_views)]
        self.bound_views.append(view := Bound(StrictView(self)))
        return view

    def merge_log(self):
        return self.handle.merge_log() or len(self.log) % 2 == 0

    def used_bytes(self):
        return self.handle.used_bytes()

    def close_engine(self):
        self.handle.close_engine()


revstore_register_backend = make_hook(BackendPlugin, globals())
