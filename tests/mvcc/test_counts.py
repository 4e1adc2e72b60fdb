"""Cached counts of ranges."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from itertools import combinations
from random import Random
from unittest.mock import Mock

import pytest

from revstore.interfaces.backend import Backend
from revstore.state.mvcc import counts
from revstore.state.mvcc.query import RangeQuery
from revstore.state.mvcc.store import Store


def test_every_range_has_the_right_count(
    make_backend: Callable[[], Backend], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Counts are right in any order and after each flush, and need few scans."""
    monkeypatch.setattr(counts, "BLOCK_KEYS", 3)
    random = Random(1)
    keys = [b"%02d" % number for number in range(40)]
    spans = list(combinations([*keys, b"\0"], 2))
    live: set[bytes] = set()
    with closing(make_backend()) as backend, closing(Store(backend)) as store:
        for _ in range(4):
            live.update(random.sample(keys, 12))
            txn = store.begin()
            txn.put_all([(key, b"", 0) for key in live])
            txn.commit()
            store.flush()
            snapshot = store.layers.snapshot = Mock(wraps=store.layers.snapshot)
            random.shuffle(spans)
            for lo, hi in spans:
                expected = sum(lo <= key and (key < hi or hi == b"\0") for key in live)
                assert (
                    store.range(RangeQuery(lo, hi, count_only=True)).count == expected
                )
            snapshot.reset_mock()
            store.range(RangeQuery(keys[1], keys[-1], count_only=True))
            # Only the two ends are read again.
            assert snapshot.count_some.call_count <= 2
