"""WAL checks that pause one thread at a chosen point while another one calls the log."""

from __future__ import annotations

import threading
from contextlib import closing
from itertools import product

from revstore.errors import StorageError
from revstore.interfaces.wal import Wal
from revstore_conformance.deadline import CallThread
from revstore_conformance.wal.harness import WalHarness, make_entries

CLOSES = 20
PAUSE_S = 0.05
"""How long a callback stalls, as if its thread had been preempted."""


def check_w02_slow_callback_is_not_overtaken(harness: WalHarness) -> None:
    """W-02, W-13: later callbacks and syncs wait for a callback on another thread.

    Usual cause: callbacks run after the lock is released, or ``sync`` returns at once
    because another thread has taken the pending appends.
    """
    for threaded, method in product((False, True), ("append", "append_here", "")):
        harness.reset()
        with closing(harness.open(threaded=threaded)) as wal:
            done = _race(wal, method, harness.wait_s())
        assert done == ([1, 2] if method else [1]), f"{threaded=}, {method=}"


def check_w02_close_with_appends_in_flight(harness: WalHarness) -> None:
    """W-02: ``close`` returns, with every callback run, while the log's thread is busy.

    Usual cause: ``close`` waits for the thread while holding a lock that it needs.
    """
    for number in range(CLOSES):
        harness.reset()
        errors: list[StorageError | None] = []
        count = 1 + number % 4
        with closing(harness.open(threaded=True)) as wal:
            for index in range(1, count + 1):
                wal.append(None, make_entries(index, 1), errors.append)
        assert errors == [None] * count


def _race(wal: Wal, method: str, wait_s: float) -> list[int]:
    """Append with ``method``, if any, and sync; return the callbacks that had run."""
    done, has_started, has_synced = list[int](), threading.Event(), threading.Event()

    def stall(_: StorageError | None) -> None:
        has_started.set()
        has_synced.wait(PAUSE_S)
        done.append(1)

    wal.append(None, make_entries(1, 1), stall)
    first_sync = CallThread(wal.sync)
    try:
        assert has_started.wait(wait_s), "the callback never ran"
        if method:
            getattr(wal, method)(None, make_entries(2, 1), lambda _: done.append(2))
        wal.sync()
        return list(done)
    finally:
        has_synced.set()
        first_sync.result()
