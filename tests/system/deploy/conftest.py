"""Fixtures for the tests of the deployment examples."""

from __future__ import annotations

import pytest

from tests.support.cli import cli

__all__ = ["cli"]


@pytest.fixture
def long_only(long_run):
    if not long_run:
        pytest.skip("needs --long")
