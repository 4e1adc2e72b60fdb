"""Watch hub fixtures."""

from __future__ import annotations

import pytest

from tests.plugins.member.state.watch.support import Member


@pytest.fixture
def member() -> Member:
    return Member()
