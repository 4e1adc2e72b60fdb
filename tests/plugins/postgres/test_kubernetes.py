"""The stock Kubernetes API server runs on members that use PostgreSQL."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.kubernetes import needs_apiserver, start_apiserver
from tests.support.servers.postgres import PostgresCluster, wipe

MAPS = "/api/v1/namespaces/test/configmaps"


@pytest.mark.soak
@needs_apiserver
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("long_only")
def test_loss_of_all_members(cluster: PostgresCluster, tmp_path: Path) -> None:
    """Objects, versions and watches survive the loss of every member and its disk."""
    cluster.flags += ("--set=postgres.snapshot_bytes=50000", "--election-timeout=2000")
    members = [cluster.run(member) for member in cluster.members.values()]
    with start_apiserver(tmp_path / "api", [m.client_url for m in members]) as api:
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "test"}}, 201)
        for number in range(20):
            api.call("POST", MAPS, {"metadata": {"name": f"map-{number}"}}, 201)
        before = api.call("GET", MAPS)

        for member in members:
            wipe(member)
        replacement = cluster.run(members[1])
        assert "applied snapshot" in replacement.run_log_text
        api.wait_ready()

        assert api.call("GET", MAPS)["items"] == before["items"]
        version = before["metadata"]["resourceVersion"]
        with closing(
            api.open("GET", f"{MAPS}?watch=1&resourceVersion={version}")
        ) as watch:
            update = {**before["items"][0], "data": {"after": "the loss"}}
            path = f"{MAPS}/{update['metadata']['name']}"
            api.call("PUT", path, update)
            api.call("PUT", path, update, 409)
            event = json.loads(watch.readline())
        assert (event["type"], event["object"]["data"]) == ("MODIFIED", update["data"])
        assert api.returncode is None
