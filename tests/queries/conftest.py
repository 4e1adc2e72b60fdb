"""Servers that the inspection tests share, and a runner for ``ctl``."""

import pytest

import revstore
from tests.cli.conftest import cli
from tests.support.etcd import ETCD, needs_etcd, needs_tools, start_etcd, tool
from tests.support.server import start_server

__all__ = ["cli"]

REQUEST_BYTES_MAX = 2_200_000
TXN_OPS_MAX = 50
_LIMITS = {"max_request_bytes": REQUEST_BYTES_MAX, "max_txn_ops": TXN_OPS_MAX}
_FAST_ELECTION = {"heartbeat_interval": 10, "election_timeout": 100}


ETCD_KIND = pytest.param("etcd-3.7", marks=[pytest.mark.etcd, needs_tools])


def start(kind, directory, **flags):
    """Start a test's own etcd of a version, or revstore on a backend."""
    if kind.startswith("etcd"):
        binary = ETCD if kind == "etcd-3.4" else tool("etcd")
        return start_etcd(
            directory, binary=binary, bcrypt_cost=4, **_FAST_ELECTION, **flags
        )
    return start_server(kind, directory, bcrypt_cost=4, **flags)


@pytest.fixture(scope="package")
def revstore_url(tmp_path_factory):
    """A revstore server."""
    directory = tmp_path_factory.mktemp("inspection") / "data"
    with start_server("memory", directory, bcrypt_cost=4, **_LIMITS) as server:
        yield server.url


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
    flags = {"bcrypt_cost": 4, **_LIMITS, **_FAST_ELECTION}
    with start_etcd(directory, binary=binary, **flags) as server:
        yield server.url


def _emptied(url):
    with revstore.connect(url, timeout_s=60) as client:
        client.delete(prefix="")
        # A compaction keeps the deletions of its own revision, so add a harmless one.
        client.put("~", "")
        client.delete("~")
        client.compact(client.revision)
        yield client


@pytest.fixture
def store(any_url):
    """A client of each kind of server, which has no keys and no history."""
    yield from _emptied(any_url)


@pytest.fixture
def own_store(revstore_url):
    """The same, for revstore only."""
    yield from _emptied(revstore_url)
