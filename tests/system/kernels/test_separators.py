"""A damaged separator in a branch page sends a search to the wrong leaf."""

import os
from contextlib import closing
from functools import partial

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_lmdb.padding import PADDING
from revstore_lmdb.pages import PageFile
from revstore_lmdb.tree_check import TreeCheck
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.checked_view import CHECKS
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES
from tests.support.kernels import needs_kernels

KEYS = [b"%04d" % number for number in range(24)]


@needs_kernels
@pytest.mark.parametrize("version", ["0.9", "1.0"])
@pytest.mark.parametrize("length", [2, len(KEYS)])
def test_no_separator_hides_rows(tmp_path, version, length):
    """With any separator, a read is declined, or complete and accepted by Python."""
    backend = checked(
        PluginManager().make_backend("lmdb", tmp_path, KEYSPACES, {"engine": version})
    )
    batch, path, answers = WriteBatch(), tmp_path / "data.mdb", 0
    batch.keyspace(CURRENT).puts += [(key, bytes(600)) for key in KEYS]
    backend.write(batch, Durability.ORDERED)
    with closing(backend), backend.snapshot() as view, path.open("r+b") as handle:
        assert view.get(CURRENT, KEYS[0])
        tree = view.engine._check(CURRENT, view.engine._rows[CURRENT]).tree
        with PageFile(path, version) as file:
            page, start = file.page(tree.root), tree.root * file.page_bytes
        for node in page.nodes[1:]:
            for separator in [*KEYS, node.key[-4:]]:
                os.pwrite(handle.fileno(), separator, start + node.value_at - 4)
                view.engine._trees.clear()
                for at, lo in enumerate(KEYS):
                    expected = KEYS[at : at + length]
                    hi = expected[-1] + b"\0"
                    lend = partial(view.read_lent, CURRENT, [lo], hi, 100)
                    if scanned := lend(partial(CHECKS.code.scan, 1 << 20)):
                        assert scanned[0] == expected, (node.key, separator, lo)
                        check = TreeCheck(view.engine._mapped, tree)
                        check.confirm(PADDING + lo, PADDING + hi, len(expected))
                        answers += 1
                    if counted := lend(CHECKS.code.count):
                        assert counted[0] == len(expected)
    assert len(page.nodes) > 2
    assert answers >= len(KEYS) * (len(page.nodes) - 1), "intact pages were declined"
