"""Stores that have kept the legacy rules for applying entries switch to etcd's."""

import pytest

import revstore
from tests.support.process import wait_for
from tests.support.server import start_server
from tests.support.servers.postgres import PostgresCluster, connect, running_server
from tests.support.stores import released_data
from tests.system.released import stored, stored_postgres

pytestmark = pytest.mark.slow

LAST_UNDER_LEGACY_RULES = "f6a60307"
"""Embedded stores and those in PostgreSQL kept the legacy rules up to 0.6.0."""


def grant_twice(client, role):
    """Return a role's permissions after two grants that the rules order differently."""
    client.auth.add_role(role)
    client.auth.grant_permission(role, "READ", prefix="k")
    client.auth.grant_permission(role, "READ", "k")
    return client.auth.role_permissions(role)


@pytest.fixture(scope="module")
def on_raft(tmp_path_factory):
    with (
        start_server("memory", tmp_path_factory.mktemp("raft") / "data") as server,
        revstore.connect(server.url) as client,
    ):
        return grant_twice(client, "role")


@pytest.mark.parametrize("is_new", [True, False])
def test_embedded_store_switches(is_new, on_raft, tmp_path):
    """The first call already follows etcd's rules."""
    directory = tmp_path / "data"
    if not is_new:
        archive = (
            released_data.DATA / LAST_UNDER_LEGACY_RULES / "embedded-lmdb-killed.tar.gz"
        )
        directory = released_data.unpack(archive, tmp_path)
    with (
        revstore.open(directory, shared=True),
        revstore.connect(f"shared://{directory}") as client,
    ):
        assert grant_twice(client, "role") == on_raft


def test_new_store_in_postgres_switches(on_raft, tmp_path):
    """It does so before its first member serves."""
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"]) as cluster,
    ):
        cluster.run(member := cluster.members["a"])
        with connect(member) as client:
            assert grant_twice(client, "role") == on_raft


def test_old_store_in_postgres_switches(on_raft, tmp_path):
    """Its former members, which are still listed, delay that only until their eviction."""
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"]) as cluster,
    ):
        stored_postgres.load(stored_postgres.DATA / LAST_UNDER_LEGACY_RULES, server)
        cluster.run(member := cluster.members["a"], "--election-timeout=500")
        wait_for(lambda: "switched the apply rules" in member.log_text, "the switch")
        with stored.as_root(member) as client:
            assert grant_twice(client, "role") == on_raft
