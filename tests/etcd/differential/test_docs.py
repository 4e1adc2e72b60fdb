"""docs/reference/compatibility.md stays in sync with the tests."""

from __future__ import annotations

import re

from tests.etcd.differential.page import PAGE
from tests.support.differential.differences import DIFFERENCES
from tests.support.requests.sessions import SESSIONS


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
