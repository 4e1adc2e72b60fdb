"""Pacing of background threads, on a virtual clock."""

from __future__ import annotations

from itertools import count
from unittest.mock import Mock

import pytest

from revstore.common import gil


@pytest.mark.parametrize("size", [0, 1, 255, 256, 257, 512, 1000])
def test_pacing_keeps_every_item(size: int) -> None:
    """No item is lost or repeated at a chunk boundary."""
    items = list(range(size))
    assert list(gil.paced(items)) == items
    start, stop = size // 5, size // 2
    chunked = [item for part in gil.chunks(items, start, stop) for item in part]
    assert chunked == items[start:stop]


def test_thread_pauses_once_per_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pauses depend on the time that has passed, not on the number of chunks."""
    clock, sleep = Mock(), Mock()
    monkeypatch.setattr(gil, "perf_counter", clock)
    monkeypatch.setattr(gil, "sleep", sleep)
    monkeypatch.setattr(gil, "_turn", gil._Turn())
    gil.use_long_pauses()
    for item in gil.paced(list(range(10 * gil.CHUNK_ITEMS))):
        clock.return_value = 0.4 * gil.TURN_S * item / gil.CHUNK_ITEMS
    assert [call.args for call in sleep.call_args_list] == [
        (gil.BACKGROUND_PAUSE_S,)
    ] * 3


def test_urgent_work_pauses_briefly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pauses are short only while the work runs and is urgent."""
    sleep = Mock()
    monkeypatch.setattr(gil, "perf_counter", count().__next__)
    monkeypatch.setattr(gil, "sleep", sleep)
    monkeypatch.setattr(gil, "_turn", gil._Turn())
    gil.use_long_pauses()
    is_urgent = Mock(side_effect=[False, True, False, True, True])
    gil.run_with_urgency(lambda: [gil.pause_if_due() for _ in range(4)], is_urgent)
    gil.pause_if_due()
    long, short = gil.BACKGROUND_PAUSE_S, gil.SHORT_PAUSE_S
    pauses = [call.args[0] for call in sleep.call_args_list]
    assert pauses == [long, short, long, short, long]
