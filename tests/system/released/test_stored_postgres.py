"""The PostgreSQL stores of every release open with nothing missing."""

import json

import pytest

from revstore.version import PREVIOUS_RELEASE
from tests.support.servers.postgres import PostgresCluster, query, running_server, wipe
from tests.support.stores import released_data
from tests.system.released import stored, stored_postgres

pytestmark = pytest.mark.slow

FOLDERS = sorted(stored_postgres.DATA.iterdir())


@pytest.mark.sample(f"{PREVIOUS_RELEASE}-*")
@pytest.mark.parametrize("directory", ["old", "empty"])
@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_store_opens(folder, directory, tmp_path):
    """An old store has all its data and accounts, and keeps a write on top of them."""
    wanted = json.loads((folder / "contents.json").read_text())
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"]) as cluster,
    ):
        stored_postgres.load(folder, server)
        assert query(
            server,
            "SELECT snapshot_index BETWEEN 1 AND last_index - 1 FROM revstore_stores",
        ) == [(True,)]
        member = cluster.members["a"]
        if directory == "old":
            released_data.unpack(folder / "a.tar.gz", tmp_path)
        with stored.as_root(cluster.run(member)) as client:
            assert stored_postgres.describe(client) == wanted
            client.put("hot/2", "overwritten")
            changed = stored_postgres.describe(client)
        assert ("applied snapshot" in member.log_text) == (directory == "empty")
        wipe(member)
        with stored.as_root(cluster.run(member)) as client:
            assert stored_postgres.describe(client) == changed
