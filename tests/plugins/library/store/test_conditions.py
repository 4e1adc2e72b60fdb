"""Conditions on ranges, and deletions of unchanged keys."""

import pytest

from revstore import Compare
from revstore.codecs import Json
from revstore.errors import CodecError, UsageError


async def test_delete_if_revision(store):
    """A key is deleted only at the given revision."""
    old = (await store.put("a", "1")).revision
    new = (await store.put("a", "2")).revision
    assert await store.delete("a", if_revision=old) is None
    assert await store.delete("a", if_revision=0) is None
    result = await store.delete("a", if_revision=new, prev_kv=True)
    assert (result.revision, result.deleted) == (new + 1, 1)
    assert result.prev[0].value == b"2"
    assert await store.delete("a", if_revision=new) is None
    assert (await store.delete("a", if_revision=0)).deleted == 0


def test_bad_deletions(revstore_store):
    """Neither a range nor a missing revision deletes; a bad value hides no deletion."""
    revision = revstore_store.put("a", "not JSON").revision
    with pytest.raises(UsageError, match="single key"):
        revstore_store.delete(prefix="a", if_revision=revision)
    with pytest.raises(UsageError, match="if_revision must be"):
        revstore_store.delete("a", if_revision=None)
    numbers = revstore_store.with_codec(Json(int))
    with pytest.raises(CodecError, match="took effect") as error:
        numbers.delete("a", if_revision=revision, prev_kv=True)
    assert error.value.result.deleted == 1


async def test_compare_ranges(store):
    """A condition on a range must hold for each of its keys."""
    first = (await store.put_many({"a/1": "x", "a/2": "x"})).revision
    await store.put("b", "y")
    cases = [
        (Compare.mod("a/", "=", first).with_prefix(), True),
        (Compare.mod("", "=", first).with_prefix(), False),
        (Compare.value("a/", "=", "x").with_prefix(), True),
        (Compare.value("a", "=", "x").with_end("b"), True),
        (Compare.value("a", "=", "x").with_end("c"), False),
        (Compare.value("a/2", "=", "x").with_end(None), False),
        (Compare.value("a/3", "=", "y").with_end(None), True),
        (Compare.version("a/", "=", 0).with_prefix(), False),
        (Compare.version("c/", "=", 0).with_prefix(), True),
    ]
    for compare, expected in cases:
        assert (await store.txn([compare])).succeeded == expected, compare
