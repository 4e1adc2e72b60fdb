"""Fresh renderers for each test that installs plugins or reads warnings."""

import pytest

from revstore_ctl import rendering
from tests.plugin.conftest import site
from tests.queries.conftest import cli, own_store, revstore_url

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
