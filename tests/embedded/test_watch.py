"""Tests for a watcher's memory usage."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import revstore
from revstore.embedded.feeds import QUEUE_BYTES_MAX, QUEUE_MAX, WatchFeed
from revstore.proto import rpc_pb2


def test_feed_is_limited_by_count_and_bytes() -> None:
    """Each limit applies independently."""
    many = WatchFeed(rpc_pb2.WatchCreateRequest())
    for _ in range(QUEUE_MAX):
        assert many.writable()
        many.send(1, b"")
    assert not many.writable()
    large = WatchFeed(rpc_pb2.WatchCreateRequest())
    large.send(1, bytes(QUEUE_BYTES_MAX))
    assert not large.writable()


def test_long_history_uses_bounded_memory(tmp_path: Path) -> None:
    """The entire history arrives in order through a bounded queue.

    Regression test: only the number of responses (up to 1 MB each) was limited, so
    watching a 2 GB store from its first revision used over 1 GB of memory.
    """
    value = bytes(100_000)
    count = 150
    with revstore.open(tmp_path / "store", backend="memory") as store:
        for number in range(count):
            store.put(b"%d" % number, value)
        with store.watch(start_revision=1) as watcher:
            feed: Any = watcher._feed
            for number in range(count):
                event = watcher.next_event(timeout_s=60)
                assert event is not None
                assert event.key == b"%d" % number
                assert feed._feed._bytes < QUEUE_BYTES_MAX + (2 << 20)
