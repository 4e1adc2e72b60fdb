"""Installs the SQLite feed, and a listener that the tests control."""

import os

import pytest

from revstore.plugin.listeners import listener_plugins
from tests.support.plugins.distributions import site  # noqa: F401 - a fixture
from tests.support.repository import REPOSITORY


@pytest.fixture(autouse=True)
def _installed(site, monkeypatch):  # noqa: F811 - the fixture
    entries = {
        "sqlitefeed": "revstore_sqlitefeed.plugin",
        "probe": "tests.plugins.member.changes.probe",
    }
    site.distribution("feeds", entries, "revstore.listeners")
    paths = [site.root, REPOSITORY, REPOSITORY / "examples/revstore-sqlitefeed/src"]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, paths)), os.pathsep)
    listener_plugins.cache_clear()
    yield
    listener_plugins.cache_clear()
