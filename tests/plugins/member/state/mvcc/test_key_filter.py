"""The key filter confirms misses, and never one for a key that the view has."""

from __future__ import annotations

from random import Random
from unittest import mock

import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks import key_filter
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES


@pytest.fixture
def engine(tmp_path):
    backend = PluginManager().make_backend("lmdb", tmp_path, KEYSPACES, {})
    yield backend
    backend.close()


def write(backend, puts=(), deletes=(), value=b"value"):
    batch = WriteBatch()
    batch.keyspace(CURRENT).puts = [(key, value) for key in puts]
    batch.keyspace(CURRENT).deletes = list(deletes)
    backend.write(batch, Durability.ORDERED)


def slow_misses(view, keys):
    """Look up absent keys; return how many needed a scan."""
    with mock.patch.object(view.engine, "scan_keys", return_value=[]) as scan_keys:
        for start in range(0, len(keys), 20):
            assert not any(view.get_many(CURRENT, keys[start : start + 20]))
    return scan_keys.call_count


def test_misses_become_cheap_after_a_while(engine):
    """Opening scans nothing; the first misses fill the filter."""
    # The kernels confirm a miss between small rows without the filter.
    write(checked(engine), [b"%05d" % n for n in range(0, 4000, 2)], value=bytes(1100))
    absent = [b"%05d" % n for n in range(3999, 0, -2)]
    with checked(engine).snapshot() as view:
        assert 100 < slow_misses(view, 2 * absent) < 200
        assert slow_misses(view, absent) == 0


@pytest.mark.slow
def test_no_stored_key_is_confirmed_as_missing(engine, monkeypatch):
    """Old and new views notice a failed lookup, while filters fill and wear out."""
    monkeypatch.setattr(key_filter, "BYTES_MIN", 256)
    random, universe = Random(0), [b"%05d" % n for n in range(3000)]
    stored = set(random.sample(universe, 300))
    write(checked(engine), stored)
    backend, views, filters = checked(engine), [], set()
    for _ in range(30):
        puts, deletes = random.sample(universe, 150), random.sample(sorted(stored), 120)
        write(backend, puts, deletes)
        stored = stored - set(deletes) | set(puts)
        views = [*views[-2:], (backend.snapshot(), sorted(stored))]
        filters.add(backend._key_filter)
        for key in random.sample(universe, 30):
            assert views[-1][0].get(CURRENT, key + b"?") is None
        for view, keys in views:
            with mock.patch.object(view, "_get", return_value=None):
                for key in random.sample(keys, 40):
                    with pytest.raises(CorruptionError):
                        view.get(CURRENT, key)
    assert sum(known.end is None for known in filters) > 1
