"""Fixtures for a server with low limits, which the tests of one folder share."""

import pytest

import revstore
from tests.support.server import start_server

REQUEST_BYTES_MAX = 2_200_000
TXN_OPS_MAX = 50
LIMITS = {"max_request_bytes": REQUEST_BYTES_MAX, "max_txn_ops": TXN_OPS_MAX}


@pytest.fixture(scope="package")
def revstore_url(tmp_path_factory):
    """A revstore server."""
    directory = tmp_path_factory.mktemp("inspection") / "data"
    with start_server("memory", directory, bcrypt_cost=4, **LIMITS) as server:
        yield server.url


def emptied(url):
    with revstore.connect(url, timeout_s=60) as client:
        client.delete(prefix="")
        # A compaction keeps the deletions of its own revision, so add a harmless one.
        client.put("~", "")
        client.delete("~")
        client.compact(client.revision)
        yield client


@pytest.fixture
def own_store(revstore_url):
    """A client of that server, which has no keys and no history."""
    yield from emptied(revstore_url)
