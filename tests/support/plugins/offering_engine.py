"""Engines in memory whose views have every optional read, as loosely as is allowed."""

from bisect import bisect_left

from revstore.hookspecs import BackendPlugin
from tests.support.plugins.registration import make_hook
from tests.support.plugins.strict_engine import Bound, FlatEngine, StrictView


class OfferingView(StrictView):
    """Returns buffers that change after use, and rows beyond the range."""

    def get_many(self, keyspace, keys):
        assert 0 < len(keys) <= 256
        self.owner.check_keys(*keys)
        return self._cursor(map(self.rows.get, keys))

    def iterate_limited(self, keyspace, lo, hi, reverse, limit):
        start, end = self._positions(lo, hi, limit)
        keys = self.keys[:end][::-1] if reverse else self.keys[start:]
        return ((key, memoryview(self.rows[key])) for key in keys[:limit])

    def iterate_keys(self, keyspace, lo, hi, limit):
        return self._cursor(self.keys[self._positions(lo, hi, limit)[0] :])

    def count_some(self, keyspace, lo, hi, limit):
        start, end = self._positions(lo, hi, limit)
        end = min(end, start + limit + 1)
        return end - start, memoryview(self.keys[end]) if self.keys[end:] else None

    def _positions(self, lo, hi, limit):
        assert self in self.owner.views
        assert lo < hi
        assert limit > 0
        self.owner.check_keys(lo, hi)
        return bisect_left(self.keys, lo), bisect_left(self.keys, hi)

    def _cursor(self, items):
        buffer = bytearray()
        self.cursors += 1
        try:
            for item in items:
                buffer[:] = item or b""
                yield None if item is None else buffer
        finally:
            self.cursors -= 1


class OfferingEngine(FlatEngine):
    view_class = OfferingView

    def open_view(self):
        return self.view_class(self)


class BoundOfferingEngine(OfferingEngine):
    """Also has a key limit, and views that belong to a thread."""

    has_thread_affinity = True
    key_bytes_max = 543

    def open_view(self):
        return Bound(OfferingView(self))


revstore_register_backend = make_hook(BackendPlugin, globals())
