"""docs/reference/compatibility.md stays in sync with the tests."""

from __future__ import annotations

import re

from tests.support.differential.differences import DIFFERENCES
from tests.support.manual import section
from tests.support.requests.sessions import SESSIONS


def test_documented_differences() -> None:
    """The page lists exactly the differences that the tests allow."""
    titles = (
        "Different from every etcd release",
        "Same as etcd 3.7, different from 3.4.23",
    )
    calls = "".join(section("reference/compatibility.md", title) for title in titles)
    named = set()
    for row in re.findall(r"^\| (`.*?) \|", calls, re.M):
        named |= set(re.findall(r"`([^`]+)`", row))
    sessions = "".join(session.read_text() for session in SESSIONS)
    labels = re.findall(r"^# differs: (.*)", sessions, re.M)
    # No session covers status, because it depends on the machine.
    assert named == {*DIFFERENCES, *labels, "status"}
