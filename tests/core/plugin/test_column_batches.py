"""A batch whose puts are in columns is an ordinary batch to backends and wrappers."""

import copy
import pickle
from array import array
from contextlib import closing
from itertools import chain

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.interfaces.backend_tools import ColumnBatch, PutColumns, survey
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT
from tests.support.store import put
from tests.support.stores.backends import open_backend

ROWS = 600
"""More than two chunks."""
KEYS = [b"%04d" % number for number in range(ROWS)]
PAIRS = [(key, key + number.to_bytes(4, "little")) for number, key in enumerate(KEYS)]
BACKENDS = ["memory", "lmdb", "rocksdb"]


def make_changes():
    return ColumnBatch(PutColumns([*KEYS], [*KEYS], array("I", range(ROWS))))


def test_columns_read_like_their_list():
    """Indexes, slices, iteration and the survey all include the suffixes."""
    columns = make_changes().read_puts()
    assert list(columns) == PAIRS
    assert dict(columns) == dict(PAIRS)
    assert (columns[0], columns[-1]) == (PAIRS[0], PAIRS[-1])
    assert list(columns[250:520]) == PAIRS[250:520]
    assert survey(columns) == survey(PAIRS)
    assert survey(columns[:0]) == survey([])


@pytest.mark.parametrize(
    "clone", [copy.copy, copy.deepcopy, lambda old: pickle.loads(pickle.dumps(old))]
)
def test_copies_have_all_changes(clone):
    """A wrapper may keep a batch, or send it to another process."""
    changes = make_changes()
    changes.deletes = [b"gone"]
    copied = clone(changes)
    assert (copied.puts, copied.deletes) == (PAIRS, [b"gone"])


def leave(changes):
    return PAIRS


def replace_list(changes):
    changes.puts = PAIRS[:3]
    return PAIRS[:3]


def change_list(changes):
    changes.puts[0] = (b"z", b"moved")
    return [*PAIRS[1:], (b"z", b"moved")]


@pytest.mark.parametrize("wrapper", [leave, replace_list, change_list])
@pytest.mark.parametrize("kind", BACKENDS)
def test_engines_write_what_a_wrapper_has_left(kind, wrapper, tmp_path):
    """Neither the columns nor their survey outlive a use of ``puts``."""
    batch = WriteBatch()
    changes = batch.keyspaces[CURRENT] = make_changes()
    assert survey(changes.read_puts()).is_ascending
    expected = wrapper(changes)
    with closing(open_backend(kind, tmp_path)) as backend:
        backend.write(batch, Durability.VOLATILE)
        with backend.snapshot() as view:
            assert list(chain(*view.scan(CURRENT, b"", None))) == expected


@pytest.mark.parametrize("kind", ["lmdb", "rocksdb"])
def test_flush_builds_no_list_of_pairs(kind, tmp_path, monkeypatch):
    """Its rows are still in columns after the engine has written them."""
    with closing(open_backend(kind, tmp_path)) as backend:
        store = Store(backend)
        batches, write = [], backend.write

        def keep(batch, durability):
            batches.append(batch)
            write(batch, durability)

        monkeypatch.setattr(backend, "write", keep)
        for key in KEYS * 2:
            put(store, key)
        store.flushes.flush()
        store.close()
    puts = [part.read_puts() for part in batches[-1].keyspaces.values()]
    sizes = [len(rows) for rows in puts if isinstance(rows, PutColumns)]
    assert sorted(sizes) == [ROWS, ROWS, 2 * ROWS]


@pytest.mark.parametrize("kind", BACKENDS)
def test_flush_has_long_keys_among_short_ones(kind, tmp_path):
    """LMDB takes such columns apart, because it limits the length of a key."""
    keys = sorted([*KEYS, KEYS[300] + bytes(2000)])
    with closing(open_backend(kind, tmp_path)) as backend:
        store = Store(backend)
        for key in keys:
            put(store, key)
        store.flushes.flush()
        store.close()
        with store.backend.snapshot() as view:
            assert [key for key, _ in chain(*view.scan(CURRENT, b"", None))] == keys
