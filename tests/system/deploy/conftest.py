"""Fixtures for the tests of the deployment examples."""

from __future__ import annotations

from contextlib import closing
from secrets import token_hex

import pytest

from tests.support.cli import cli
from tests.support.kubernetes import start_apiserver
from tests.support.server import start_server
from tests.system.deploy.deployment import Deployment
from tests.system.deploy.helm import Helm

__all__ = ["cli"]


@pytest.fixture
def long_only(long_run):
    if not long_run:
        pytest.skip("needs --long")


@pytest.fixture
def release(tmp_path):
    with closing(Deployment(tmp_path)) as release:
        yield release


@pytest.fixture
def drill(tmp_path):
    """A second release, in another namespace and without an archive."""
    with closing(Deployment(tmp_path / "drill", "drill")) as drill:
        del drill.values["archive"]
        yield drill


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    path = tmp_path_factory.mktemp("kubernetes")
    with (
        start_server("lmdb", path / "store") as store,
        start_apiserver(path / "api", [store.url]) as api,
    ):
        yield api


@pytest.fixture
def helm(api, tmp_path):
    """Helm, in a namespace of its own."""
    return Helm(api, tmp_path, f"test-{token_hex(4)}")
