"""Backends with a fault in an optional read, or in an optional figure."""

from itertools import islice

from msgspec.structs import replace
from tests.support.plugins.offering_engine import OfferingEngine, OfferingView
from tests.support.plugins.registration import make_hook

from revstore.hookspecs import BackendPlugin
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions

PAGE_ROWS = 1000


def engine_with(view_class):
    """Turn a view into the backend that has such views."""
    return type(view_class.__name__, (OfferingEngine,), {"view_class": view_class})


@engine_with
class SortsMultiGets(OfferingView):
    def get_many(self, keyspace, keys):
        return super().get_many(keyspace, sorted(keys))


@engine_with
class SkipsMissingKeys(OfferingView):
    def get_many(self, keyspace, keys):
        return [self.rows[key] for key in keys if key in self.rows]


@engine_with
class LosesEmptyValues(OfferingView):
    def get_many(self, keyspace, keys):
        return [self.rows.get(key) or None for key in keys]


@engine_with
class MultiGetsLatest(OfferingView):
    def get_many(self, keyspace, keys):
        return map(self.owner.rows.get, keys)


@engine_with
class LimitsBeforeReversing(OfferingView):
    def iterate_limited(self, keyspace, lo, hi, reverse, limit):
        rows = list(islice(self.iterate(keyspace, lo, hi, False), limit))
        return rows[::-1] if reverse else rows


@engine_with
class ReturnsOnePage(OfferingView):
    def iterate_limited(self, keyspace, lo, hi, reverse, limit):
        return super().iterate_limited(keyspace, lo, hi, reverse, min(limit, PAGE_ROWS))


@engine_with
class ListsOnePage(OfferingView):
    def iterate_keys(self, keyspace, lo, hi, limit):
        return [key for key in self.keys if key >= lo][:PAGE_ROWS]


@engine_with
class ListsLatestKeys(OfferingView):
    def iterate_keys(self, keyspace, lo, hi, limit):
        return sorted(key for key in self.owner.rows if key >= lo)


@engine_with
class ResumesAtLastKey(OfferingView):
    def count_some(self, keyspace, lo, hi, limit):
        keys = [key for key in self.keys if lo <= key < hi][:limit]
        return len(keys), keys[-1] if len(keys) == limit else None


@engine_with
class CountsOneStep(OfferingView):
    def count_some(self, keyspace, lo, hi, limit):
        return super().count_some(keyspace, lo, hi, limit)[0], None


class AlwaysInherited(OfferingEngine):
    def stats(self):
        return replace(super().stats(), previously_counted_bytes=0)


class SwapsTrees(LmdbBackend):
    def __init__(self, directory, keyspaces):
        super().__init__(directory, keyspaces, LmdbOptions())

    def snapshot(self):
        snapshot = super().snapshot()
        lend_trees = snapshot.lend_trees
        snapshot.lend_trees = lambda keyspaces, use: lend_trees(sorted(keyspaces), use)
        return snapshot


class LendsLatestTrees(SwapsTrees):
    def snapshot(self):
        def lend_trees(keyspaces, use):
            with LmdbBackend.snapshot(self) as latest:
                return latest.lend_trees(keyspaces, use)

        snapshot = LmdbBackend.snapshot(self)
        snapshot.lend_trees = lend_trees
        return snapshot


revstore_register_backend = make_hook(BackendPlugin, globals())
