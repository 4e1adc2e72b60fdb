"""Lists whose pages a kernel encodes straight from the backend's file."""

from contextlib import closing
from itertools import count
from types import SimpleNamespace

import pytest

from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.proto import rpc_pb2
from revstore_member.api.reads import range_response
from revstore_member.state.mvcc.history.history import PAGE_BYTES
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT
from revstore_member.state.mvcc.writes import pace
from tests.support.kernels import needs_kernels
from tests.support.store import delete, put
from tests.support.stores.backends import open_backend

pytestmark = needs_kernels

KEYS = [b"k%04d" % number for number in range(900)]
VALUE_BYTES = 1500


@pytest.fixture
def store(tmp_path):
    with (
        closing(open_backend("lmdb", tmp_path)) as backend,
        closing(Store(backend)) as store,
    ):
        txn = store.begin()
        for key in KEYS:
            txn.put(key, key.ljust(VALUE_BYTES))
        txn.commit()
        store.flushes.flush()
        yield store


def begin_list(store, limit):
    replica = SimpleNamespace(store=store, auth=SimpleNamespace(revision=0))
    return range_response(replica, b"", RangeQuery(b"k", b"l", limit)).steps


@pytest.mark.parametrize("limit", [0, 140, 500])
@pytest.mark.parametrize("flushes", [False, True])
def test_later_pages_keep_the_revision(store, limit, flushes):
    """A short last page, or a flush, makes a list go on with pages of rows."""
    put(store, KEYS[130], b"before")
    delete(store, KEYS[131])
    expected = store.range(RangeQuery(b"k", b"l", limit))
    steps = begin_list(store, limit)
    put(store, KEYS[132], b"after")
    put(store, KEYS[133] + b"+")
    delete(store, KEYS[134])
    if flushes:
        store.flushes.flush()
    response = rpc_pb2.RangeResponse.FromString(finish(steps))
    assert [kv.SerializeToString() for kv in response.kvs] == expected.kvs
    assert (response.count, response.more) == (len(KEYS) - 1, bool(limit))


def test_framed_pages_may_follow_pages_of_rows(store, monkeypatch):
    """The response keeps its order if the backend declines only the first page."""
    with monkeypatch.context() as patch:
        patch.setattr(store.layers, "maybe_frame_page", lambda *_: None)
        steps = begin_list(store, 500)
    response = rpc_pb2.RangeResponse.FromString(finish(steps))
    assert [kv.key for kv in response.kvs] == KEYS[:500]


def test_page_is_bounded_by_size(store):
    """It ends with the row that reaches ``PAGE_BYTES``."""
    for key in KEYS[:4]:
        put(store, key, bytes(PAGE_BYTES // 3))
    _, rows, last, resume = store.layers.maybe_frame_page(b"k", b"l", None, 500)
    assert (rows, last, resume) == (3, KEYS[2], KEYS[2] + b"\0")


def test_page_is_bounded_by_time(store):
    """On a slow disk, it ends after its first chunk."""
    store.pace.use_clock(count(step=2 * pace.STEP_S).__next__)
    _, rows, _, resume = store.layers.maybe_frame_page(b"k", b"l", None, 500)
    assert (rows, resume) == (pace.ROWS_MIN, KEYS[pace.ROWS_MIN - 1] + b"\0")


def test_damaged_row_fails_the_list(store, tmp_path):
    """The kernel declines the page, and a scan then names the damage."""
    stored = store.layers.snapshot.get(CURRENT, KEYS[200])
    (path,) = tmp_path.rglob("*.mdb")
    with path.open("r+b") as file:
        file.seek(file.read().index(stored) + VALUE_BYTES // 2)
        file.write(b"!")
    steps = begin_list(store, 500)
    with pytest.raises(CorruptionError):
        finish(steps)
