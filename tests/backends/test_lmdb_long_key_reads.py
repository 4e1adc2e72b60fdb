"""A scan of long keys does a fixed, small amount of work in Python for each."""

from contextlib import closing
from random import Random
from unittest.mock import patch

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.state.mvcc.tables import CURRENT
from revstore_lmdb import long_keys
from revstore_lmdb.page_map import WALK
from revstore_lmdb.tree_check import TreeCheck
from tests.support.stores.backends import open_backend


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("key_bytes", [505, 1006, 1007, 2500])
def test_a_key_with_its_own_layers_needs_no_scan_of_them(tmp_path, key_bytes, reverse):
    """The keys are written in random order, so their layers are not adjacent."""
    pairs = [((b"%03d" % n).ljust(key_bytes, b"x"), b"%d" % n) for n in range(200)]
    batch, count = WriteBatch(), TreeCheck._count
    batch.keyspace(CURRENT).puts += Random(1).sample(pairs, len(pairs))
    with closing(open_backend("lmdb", tmp_path)) as backend:
        backend.write(batch, Durability.ORDERED)
        with (
            backend.snapshot() as view,
            patch.object(long_keys, "_enter", wraps=long_keys._enter) as scans,
            patch.object(
                TreeCheck, "_count", autospec=True, side_effect=count
            ) as counts,
        ):
            chunks = view.scan(CURRENT, b"0", b"9", reverse=reverse)
            found = [pair for chunk in chunks for pair in chunk]
    assert found == sorted(pairs, reverse=reverse)
    assert scans.call_count == 1
    assert counts.called == (WALK.code is None)
