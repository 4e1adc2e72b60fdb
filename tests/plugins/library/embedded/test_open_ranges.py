"""An open iterator neither holds compaction back nor loses its rows to it."""

from itertools import islice
from unittest.mock import Mock

import pytest

import revstore
from revstore.errors import CompactedError, StorageError
from revstore_library.embedded import range_feed

pytestmark = pytest.mark.slow

KEYS = 3500


def write_all(store, value):
    for start in range(0, KEYS, 100):
        store.put_many([(f"{start + number:05}", value) for number in range(100)])


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_iterators_outlive_a_physical_compaction(tmp_path, backend):
    """Each kind of range is left open at several positions."""
    with revstore.open(tmp_path, backend=backend) as store:
        write_all(store, "old")
        kinds = {}, {"limit": 2000}, {"reverse": True}, {"revision": 30}
        paused = []
        for options in kinds:
            expected = list(store.range(**options))
            for position in (0, 1000, 1500):
                rows = store.range(**options)
                assert list(islice(rows, position)) == expected[:position]
                paused.append((rows, expected[position:]))
        write_all(store, "new")
        store.compact(physical=True)
        for rows, rest in paused:
            assert list(rows) == rest


def test_iterator_fails_if_the_disk_has_no_room(tmp_path, monkeypatch):
    """The compaction goes ahead, and the iterator does not end as if it were complete."""
    monkeypatch.setattr(
        range_feed, "check_room_for_copy", Mock(side_effect=StorageError)
    )
    with revstore.open(tmp_path, backend="memory") as store:
        write_all(store, "old")
        rows = store.range()
        write_all(store, "new")
        store.compact(physical=True)
        with pytest.raises(CompactedError):
            list(rows)
