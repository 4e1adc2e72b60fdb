"""Fresh renderers for each test that installs plugins or reads warnings."""

import pytest

from revstore_commands.ctl import rendering
from tests.support.cli import cli
from tests.support.plugins.distributions import site
from tests.support.servers.fixtures import own_store, revstore_url

__all__ = ["cli", "own_store", "revstore_url", "site"]


@pytest.fixture
def fresh_renderers(site):
    """Find the renderers again during the test, and after it."""

    def forget():
        if rendering._installed.cache_info().currsize:
            rendering._installed().process.close()
        rendering._installed.cache_clear()

    forget()
    yield site
    forget()
