"""``get_many`` in every kind of store."""

from threading import current_thread, main_thread
from unittest.mock import patch

import pytest

import revstore
from revstore.codecs import Json
from revstore.errors import CompactedError, UsageError
from revstore_library.embedded import sync as embedded


async def test_results_match_the_keys(store):
    """Keys may be missing, repeated, and more than fit into a transaction."""
    numbers = store.with_codec(Json(int))
    revision = (await numbers.put_many({"0": 0, "1": 1})).revision
    expected = [await numbers.get(key) for key in "120"] * 50
    assert await numbers.get_many(iter(["1", "2", b"0"] * 50)) == expected
    await numbers.put("2", 2)
    assert await numbers.at(revision).get_many([*"120"] * 50) == expected
    assert await numbers.get_many([]) == []
    for keys in ("key", b"key", None, [""], [1]):
        with pytest.raises(UsageError, match="key"):
            await numbers.get_many(keys)


@pytest.mark.parametrize("compacts", [False, True])
def test_one_revision_despite_writes(compacts, monkeypatch):
    """Batches adapt to the store's limit, and see no write that comes between them."""
    monkeypatch.setattr(embedded, "KEYS_AT_ONCE_MAX", 10)
    with revstore.open(":memory:", max_txn_ops=3) as store:
        revision = store.put("a", "old").revision

        class Meddler:
            encode = bytes

            def decode(self, data):
                if store.replace("a", "new", if_revision=revision) and compacts:
                    store.compact()
                return data

        pairs = store.with_codec(Meddler()).get_many(["a"] * 20)
        assert [pair.value for pair in pairs] == [b"new" if compacts else b"old"] * 20
        store.compact()
        with pytest.raises(CompactedError):
            store.get_many(["a"], revision=revision)


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_lock_free_read_is_of_one_revision(tmp_path, backend):
    """A write and a flush come before each of its keys in turn."""
    keys = ["flushed", "absent", "deleted", "unflushed"]
    with revstore.open(tmp_path, backend=backend) as store:
        layers = store.run(lambda replica: replica.store.layers)
        real = type(layers).unflushed
        for position in range(len(keys) + 1):
            store.put_many(dict.fromkeys(("flushed", "deleted"), "old"))
            store.sync()
            store.delete("deleted")
            store.put("unflushed", "old")
            store.get_many(keys)  # This gives the thread its read view.
            reads = iter(range(len(keys)))

            def meddle(self, key, at=position, reads=reads):
                if current_thread() is main_thread() and next(reads) == at:
                    store.put_many(dict.fromkeys(("flushed", "unflushed"), "new"))
                    if at % 2:
                        store.sync()
                return real(self, key)

            with patch.object(type(layers), "unflushed", meddle):
                values = [pair and pair.value for pair in store.get_many(keys)]
            value = b"new" if position < len(keys) else b"old"
            assert values == [value, None, None, value]
