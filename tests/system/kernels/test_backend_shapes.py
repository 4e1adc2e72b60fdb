"""The kernels accept the results of every backend that passes the conformance suite."""

from collections import namedtuple

import pytest

import revstore
from revstore_memory.backend import MemorySnapshot
from revstore_rocksdb.snapshot import RocksdbSnapshot

Row = namedtuple("Row", "key value")
SHAPES = {"tuple": tuple, "named": lambda chunk: list(map(Row._make, chunk))}
# The store seals the rows of the first, and trusts the checksums of the second.
SNAPSHOTS = {"memory": MemorySnapshot, "rocksdb": RocksdbSnapshot}


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("backend", SNAPSHOTS)
def test_scan_may_yield_other_sequences(tmp_path, monkeypatch, backend, shape):
    """``itertools.batched`` yields tuples, and database drivers named tuples."""
    scan = SNAPSHOTS[backend].scan
    monkeypatch.setattr(
        SNAPSHOTS[backend],
        "scan",
        lambda *args, **options: map(SHAPES[shape], scan(*args, **options)),
    )
    for run in (1, 2):
        with revstore.open(tmp_path / "data", backend=backend) as store:
            revision = store.put_many({f"k{n}": "v" for n in range(120)}).revision
            store.delete("k1")
            store.sync()
            assert len(list(store.range())) == 119
            assert len(list(store.at(revision).range())) == 120
            store.compact()
            assert store.backup(tmp_path / f"backup{run}") > revision
