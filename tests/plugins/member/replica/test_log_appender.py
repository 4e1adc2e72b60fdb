"""The log is synced either on the event loop or on its own thread."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast
from unittest import mock

import pytest

from revstore.errors import StorageError
from revstore.interfaces.consensus import Persist
from revstore.interfaces.wal import Wal
from revstore.types import Entry
from revstore_member.replica.mode import LOOP_SYNC_MAX_S, server_mode
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.log_appender import (
    LOOP_SYNC_BACKOFF_FACTOR,
    LogAppender,
)
from tests.support.clock import ManualClock

OnDurable = Callable[[StorageError | None], None]


class FakeWal:
    """Records which thread syncs each batch. Syncs on the loop complete immediately."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.sync_s = 0.0
        self.failure: StorageError | None = None
        self.threads: list[str] = []
        self.pending: list[OnDurable] = []

    def append(self, state: object, entries: object, done: OnDurable) -> None:
        self.threads.append("thread")
        self.pending.append(done)

    def append_here(self, state: object, entries: object, done: OnDurable) -> None:
        self.threads.append("loop")
        self.clock.time += self.sync_s
        done(self.failure)


class AppenderHarness:
    """A ``LogAppender`` that may sync on the loop, with its shell and log."""

    def __init__(self, *, may_block: bool = True) -> None:
        mode = server_mode(may_block=may_block)
        self.shell = mock.Mock(clock=ManualClock())
        self.wal = FakeWal(self.shell.clock)
        self.log_appender = LogAppender(
            cast(Wal, self.wal), cast(Shell, self.shell), mode
        )
        self._sequence = 0

    def add(self, entries: int = 1, *, is_sole_request: bool = True) -> str:
        """Append a batch; return "loop" or "thread"."""
        self._sequence += 1
        batch = tuple(Entry(1, index + 1, b"x") for index in range(entries))
        persist = Persist(self._sequence, entries=batch)
        self.log_appender.add(persist, is_sole_request=is_sole_request)
        return self.wal.threads[-1]


def test_single_request_syncs_on_loop() -> None:
    """The batch is durable when ``add`` returns, and the shell is not woken."""
    log = AppenderHarness()
    assert log.add() == "loop"
    assert log.log_appender.idle
    assert log.log_appender.durable() == 1
    assert not log.shell.wake.called


def test_other_batches_sync_on_thread() -> None:
    """The loop syncs only if enabled, the log is idle and the batch has one entry."""
    log = AppenderHarness(may_block=False)
    assert log.add() == "thread"
    for entries, is_sole_request in ((1, False), (2, True), (0, True)):
        log = AppenderHarness()
        assert log.add(entries, is_sole_request=is_sole_request) == "thread"
    assert not log.log_appender.idle
    assert log.add() == "thread", "the previous batch is not durable"
    for done in log.wal.pending:
        done(None)
    assert log.shell.wake.call_count == 2
    assert log.log_appender.idle
    assert log.add() == "loop"


def test_slow_sync_pauses_loop_syncs() -> None:
    """The pause is a multiple of the sync's duration."""
    log = AppenderHarness()
    log.wal.sync_s = LOOP_SYNC_MAX_S / 2
    assert [log.add(), log.add()] == ["loop", "loop"]
    log.wal.sync_s = slow_s = 0.5
    assert log.add() == "loop"
    assert log.add() == "thread"
    log.wal.pending.pop()(None)
    log.shell.clock.time += LOOP_SYNC_BACKOFF_FACTOR * slow_s
    assert log.add() == "loop"


def test_only_repeated_outliers_pause_loop_syncs() -> None:
    """One slow sync in ten is tolerated, but a run of them is not."""
    log = AppenderHarness()
    for number in range(100):
        log.wal.sync_s = LOOP_SYNC_MAX_S * (3 if number % 10 == 0 else 0.1)
        assert log.add() == "loop"
    log.wal.sync_s = 3 * LOOP_SYNC_MAX_S
    assert [log.add() for _ in range(4)] == ["loop", "loop", "loop", "thread"]


def test_failed_loop_sync_raises() -> None:
    """After a failed sync on the loop, ``durable`` raises the error."""
    log = AppenderHarness()
    log.wal.failure = StorageError("the disk is gone")
    log.add()
    assert not log.log_appender.idle
    with pytest.raises(StorageError, match="gone"):
        log.log_appender.durable()
