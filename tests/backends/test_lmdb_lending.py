"""LMDB lends its rows only while they are safe to read (B-27)."""

from contextlib import closing

import pytest

from revstore.errors import StorageError
from revstore.interfaces.backend import PLACE, Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc.checks.checked_view import CHECKS
from tests.support.kernels import needs_kernels

pytestmark = needs_kernels
LONG = b"0500" + b"x" * 600


@pytest.fixture(params=["0.9", "1.0"])
def backend(request, tmp_path):
    options, batch = {"engine": request.param}, WriteBatch()
    for key in (b"", LONG, *(b"%04d" % number for number in range(1000))):
        batch.put("rows", key, bytes(100))
    with closing(
        PluginManager().make_backend("lmdb", tmp_path, ["rows"], options)
    ) as db:
        db.write(batch, Durability.ORDERED)
        yield db


def count_lent(view, lo, hi):
    return view.lend_rows("rows", [lo], hi, 999, lambda _, r: len(r[0]) // PLACE.size)


def test_only_reads_next_to_a_long_key_are_declined(backend):
    """One long key does not slow down the rest of its keyspace."""
    with backend.snapshot() as view:
        assert count_lent(view, b"0", b"0500") == 501
        assert count_lent(view, b"0501", None) == 499
        for lo, hi in ((b"0", b"0501"), (b"0500y", None), (LONG, None)):
            assert count_lent(view, lo, hi) is None


@pytest.mark.parametrize("closes_backend", [False, True])
@pytest.mark.parametrize("is_during", [False, True])
def test_closing_fails_the_read(backend, closes_backend, is_during):
    """A signal handler may close either one while its thread is reading."""
    view = backend.snapshot()
    close = backend.close if closes_backend else view.close

    def use(data, runs):
        close()
        return CHECKS.code.scan(1 << 20, 0, [b"0"], None, 9, data, runs)

    assert count_lent(view, b"0", b"0001") == 2
    if not is_during:
        close()
    with pytest.raises(StorageError, match="closed"):
        view.lend_rows("rows", [b"0"], None, 9, use)


def test_views_keep_lending_after_the_map_grows(tmp_path):
    """An old view moves to a copy of the file, and a recent one to the new map."""
    options = {"map_bytes": 1 << 20}
    with closing(
        PluginManager().make_backend("lmdb", tmp_path, ["rows"], options)
    ) as db:
        views = []
        for number in range(4):
            batch = WriteBatch()
            batch.put("rows", b"%d" % number, bytes(10 if number < 3 else 20 << 20))
            db.write(batch, Durability.ORDERED)
            views.append(db.snapshot())
            counts = [count_lent(view, b"0", None) for view in views]
            assert counts == list(range(1, number + 2))
        assert views[0].old_file is not None
