"""Shared API fixtures."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.api.member import FakeMember


@pytest.fixture
def member() -> Iterator[FakeMember]:
    with FakeMember() as member:
        yield member
