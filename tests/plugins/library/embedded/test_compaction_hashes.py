"""The setting that makes compactions skip their hash."""

import pytest

import revstore


@pytest.mark.parametrize("with_hashes", [True, False])
def test_compaction_keeps_a_hash_only_if_asked(with_hashes):
    """The history is removed in both cases."""
    with revstore.open(":memory:", compaction_hashes=with_hashes) as store:
        store.put("key", "old")
        store.put("key", "new")
        store.compact(physical=True)
        hashes = store.run(lambda replica: replica.store.compaction_hashes())
        assert len(hashes) == with_hashes
        assert store.get("key").value == b"new"
        with pytest.raises(revstore.errors.CompactedError):
            store.get("key", revision=store.revision - 1)
