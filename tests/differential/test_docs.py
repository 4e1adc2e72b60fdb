"""docs/compatibility.md stays in sync with the tests."""

from __future__ import annotations

import re
from pathlib import Path

from tests.api.test_sessions import SESSIONS
from tests.differential.differences import DIFFERENCES

PAGE = Path(__file__).parents[2] / "docs" / "compatibility.md"


def test_documented_differences() -> None:
    """The page lists exactly the differences that the tests allow."""
    calls = PAGE.read_text().partition("## JSON gateway")[0]
    named = set()
    for row in re.findall(r"^\| (`.*?) \|", calls, re.M):
        named |= set(re.findall(r"`([^`]+)`", row))
    sessions = "".join(session.read_text() for session in SESSIONS)
    labels = re.findall(r"^# differs: (.*)", sessions, re.M)
    # No session covers status, because it depends on the machine.
    assert named == {*DIFFERENCES, *labels, "status"}
