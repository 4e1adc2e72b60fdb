"""``get_many`` in every kind of store."""

import pytest

import revstore
from revstore.codecs import Json
from revstore.errors import CompactedError, UsageError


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
def test_one_revision_despite_writes(compacts):
    """Batches adapt to the store's limit, and see no write that comes between them."""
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
