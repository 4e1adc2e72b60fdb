"""Fixtures for the tests of plugin loading."""

from __future__ import annotations

import pytest
from tests.support.plugins.distributions import site

from revstore.plugin import PluginManager

__all__ = ["site"]


@pytest.fixture
def manager() -> PluginManager:
    return PluginManager({})
