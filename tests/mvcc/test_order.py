"""Changed keys are kept and written in sorted order, regardless of arrival order."""

from __future__ import annotations

from random import Random

import pytest
from tests.mvcc.harness import Harness

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.state.mvcc.overlay import Overlay
from revstore.state.mvcc.tables import CURRENT


def test_overlay_sorts_its_keys() -> None:
    """Single, adjacent and scattered keys all end up sorted."""
    random = Random(1)
    overlay = Overlay()
    left = [b"%05d" % number for number in range(5000)]
    expected: list[bytes] = []
    while left:
        count = random.choice((1, 1, 2, 300))
        if random.random() < 0.5:
            random.shuffle(left)
        overlay.new_keys += left[:count]
        expected += left[:count]
        del left[:count]
        assert overlay.keys_in(b"", None) == sorted(expected)


def test_flush_writes_each_key_once_and_in_order(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Backends write sorted keys fastest."""
    random = Random(1)
    for _ in range(3000):
        txn = harness.store.begin()
        txn.put(b"%d" % random.randrange(2000), b"")
        txn.commit()
    written: list[WriteBatch] = []

    def write(batch: WriteBatch, durability: Durability) -> None:
        written.append(batch)

    monkeypatch.setattr(harness.backend, "write", write)
    harness.store.flush()
    keys = [key for key, _ in written[0].keyspaces[CURRENT].puts]
    assert len(keys) > 1000
    assert keys == sorted(set(keys))
