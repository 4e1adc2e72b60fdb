"""Servers that the inspection tests share, and a runner for ``ctl``."""

import pytest

from tests.plugins.commands.ctl.servers import FAST_ELECTION
from tests.support.cli import cli
from tests.support.etcd import ETCD, needs_etcd, needs_tools, start_etcd, tool
from tests.support.servers.fixtures import (
    LIMITS,
    emptied,
    own_store,
    revstore_url,
)

__all__ = ["cli", "own_store", "revstore_url"]


@pytest.fixture(
    scope="package",
    params=[
        "revstore",
        pytest.param("etcd-3.4", marks=[pytest.mark.etcd, needs_etcd]),
        pytest.param("etcd-3.7", marks=[pytest.mark.etcd, needs_tools]),
    ],
)
def any_url(request, tmp_path_factory, revstore_url):
    """Each kind of server, with the same limits."""
    if request.param == "revstore":
        yield revstore_url
        return
    binary = ETCD if request.param == "etcd-3.4" else tool("etcd")
    directory = tmp_path_factory.mktemp("inspection") / "data"
    flags = {"bcrypt_cost": 4, **LIMITS, **FAST_ELECTION}
    with start_etcd(directory, binary=binary, **flags) as server:
        yield server.url


@pytest.fixture
def store(any_url):
    """A client of each kind of server, which has no keys and no history."""
    yield from emptied(any_url)
