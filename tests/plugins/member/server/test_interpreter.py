"""The garbage collector does not visit a crowd of watchers."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from revstore_member.server import interpreter


def test_full_collections_wait_for_watchers_to_go(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only the oldest generation's threshold rises, and only for as long as needed."""
    collector = Mock()
    monkeypatch.setattr(interpreter, "gc", collector)
    interpreter.pace_collections(1_000_000)
    interpreter.pace_collections(1_000)
    crowded, usual = (call.args for call in collector.set_threshold.call_args_list)
    assert usual == interpreter.GC_THRESHOLDS
    assert crowded[:2] == usual[:2]
    assert crowded[2] > 10**9
