"""All that lies above the layers sees the same rows as without them."""

from contextlib import closing
from pathlib import Path

import pytest

from revstore_encrypt.cipher import Encryption
from revstore_member.backup.save import Backup
from revstore_member.layers.backend import LayeredBackend
from revstore_member.replica.damage.scrubber import verify_rows
from revstore_member.replica.space.counting import measure_data
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from tests.support.store import compact, delete, put
from tests.support.stores.backends import open_backend
from tests.support.stores.converting import open_store
from tests.support.stores.layers import encrypt, key, secret


def describe_steps(backend):
    """Park rows, displace one, and compact; yield the ledger and a backup after each."""
    store = Store(backend, StoreOptions(compaction_hashes=False))
    store.flushes.room.use(lambda: 0)

    def describe():
        store.flushes.flush()
        store.drain_events()
        verify_rows(backend)
        with store.backend.snapshot() as view:
            return view.ledger, b"".join(Backup(view).steps())

    with closing(store):
        for number in range(300):
            put(store, b"k%03d" % number, secret(number, 1000))
        yield describe()
        delete(store, b"k", b"l")
        yield describe()
        put(store, b"k007", b"again")
        yield describe()
        compact(store, store.revision)
        yield describe()


@pytest.mark.parametrize("name", ["lmdb", "rocksdb"])
def test_parked_rows_and_the_quotas_count_are_the_same(name, tmp_path):
    """A stub is known by its size, which only its plain value has."""
    results = []
    for is_layered in (False, True):
        (path := tmp_path / f"{is_layered}").mkdir()
        backend = open_backend(name, path)
        if is_layered:
            backend = LayeredBackend(backend, Encryption([key(1)], Path("keys")))
        with closing(backend):
            results.append(list(describe_steps(backend)))
    assert results[0] == results[1]
    ledger, _ = results[1][1]
    assert ledger.parked_rows == 300
    assert measure_data(ledger).history_bytes > 300_000


def test_kernels_get_no_encoded_rows(tmp_path):
    """They would decline each one as damaged, or worse, return it."""

    def lends(replica):
        with replica.backend.snapshot() as view:
            return view.may_lend, view.has_trees

    with open_store(tmp_path / "plain") as store:
        assert store.run(lends) == (True, True)
    with open_store(tmp_path / "data", layer=encrypt(tmp_path, 1)) as store:
        assert store.run(lends) == (False, False)
        assert store.run(lambda replica: replica.reserve.row_growth_bytes) == 44
