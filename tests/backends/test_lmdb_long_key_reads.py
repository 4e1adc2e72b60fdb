"""A scan of long keys does a fixed, small amount of work in Python for each."""

import os
from contextlib import closing, suppress
from itertools import chain
from random import Random
from struct import pack, unpack_from
from unittest.mock import patch

import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_lmdb import long_keys
from revstore_lmdb.padding import PADDING, database_names
from revstore_lmdb.page_map import WALK
from revstore_lmdb.pages import HEADER_BYTES, LOWER_BACK, PageFile, decode_tree
from revstore_lmdb.tree_check import TreeCheck
from revstore_member.state.mvcc.tables import CURRENT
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


def layer_leaves(path):
    """Return the offset of each leaf's pointers, and the number of its rows."""
    with PageFile(path, "0.9") as file:
        trees = dict(file.all_rows(file.metas[0].main))
        root = decode_tree(trees[database_names(PADDING, CURRENT)[1]]).root
        numbers = [node.size for node in file.page(root).nodes]
        return [
            (n * file.page_bytes + HEADER_BYTES["0.9"], len(file.page(n).nodes))
            for n in numbers
        ]


@pytest.mark.slow
def test_damage_does_not_make_a_shared_layer_pass_for_a_single_row(tmp_path):
    """A leaf loses its last rows, or one of its pointers is replaced by another."""
    starts = [(b"%03d" % n).ljust(550, b"x") for n in range(60)]
    pairs = [
        (start + b"%d" % tail, bytes(99))
        for n, start in enumerate(starts)
        for tail in range(1 + n % 2)
    ]
    batch, path = WriteBatch(), tmp_path / "data.mdb"
    batch.keyspace(CURRENT).puts += pairs
    with closing(open_backend("lmdb", tmp_path)) as backend:
        backend.write(batch, Durability.SYNC)
        data, leaves = path.read_bytes(), layer_leaves(path)
        damages = []
        for pointers, rows in leaves:
            (lower,) = unpack_from("=H", data, at := pointers - LOWER_BACK)
            damages += [(at, pack("=H", lower - 2 * lost)) for lost in range(1, rows)]
            for at in range(pointers, pointers + 2 * (rows - 1), 2):
                damages += [(at, data[at + 2 : at + 4]), (at + 2, data[at : at + 2])]
        with path.open("r+b") as file:
            for at, word in damages:
                os.pwrite(file.fileno(), word, at)
                with backend.snapshot() as view:
                    # A longer scan would meet the damage in another layer, too.
                    for first in pairs[1::3]:
                        with suppress(CorruptionError):
                            found = view.scan(CURRENT, first[0][:3], None, limit=1)
                            assert [*chain(*found)] == [first], at
                os.pwrite(file.fileno(), data[at : at + 2], at)
    assert len(damages) > 200
