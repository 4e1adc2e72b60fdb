"""Fixtures for the chart's tests."""

from __future__ import annotations

import pytest


@pytest.fixture
def long_only(long_run):
    if not long_run:
        pytest.skip("needs --long")
