"""Fixtures for the tests of plugin loading."""

from __future__ import annotations

import pytest

from revstore.plugin import PluginManager
from tests.support.plugins.distributions import site

__all__ = ["site"]


@pytest.fixture
def manager() -> PluginManager:
    return PluginManager({})
