"""The guide to running a cluster works as typed."""

import pytest

import revstore
from tests.support.manual import follow, section
from tests.support.server import start_server


@pytest.mark.slow
def test_restore_drill(tmp_path):
    """The copy has the keys, and the original keeps serving."""
    with (
        start_server("lmdb", tmp_path / "data") as server,
        revstore.connect(server.url, timeout_s=60) as client,
    ):
        client.put_many([("a", "1"), ("b", "2"), ("c", "3")])
        outputs = follow(
            section("clusters.md", "Production checklist"),
            tmp_path,
            ETCDCTL_ENDPOINTS=server.url,
        )
        assert outputs[-3].split() == ["3"]
        assert client.count() == 3
