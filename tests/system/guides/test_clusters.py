"""The guide to running a cluster works as typed."""

import pytest

import revstore
from tests.support.manual import follow, opening, section
from tests.support.server import start_server

PAGE = "clusters.md"

pytestmark = pytest.mark.slow


def test_opening(tmp_path):
    """Three voters accept a write."""
    outputs = follow(opening(PAGE), tmp_path)
    assert outputs[-1].count("voter") == 3


@pytest.mark.long
def test_life_of_a_cluster(tmp_path):
    """The sections work one after the other, in the opening's shell."""
    titles = (
        "Restart a member",
        "Add, promote and remove members",
        "Automatic membership",
        "Detect inconsistent members",
        "Recover from quorum loss",
    )
    sections = (section(PAGE, title) for title in titles)
    follow(opening(PAGE) + "".join(sections), tmp_path)
    assert "initial corruption checking passed" in (tmp_path / "c.log").read_text()


@pytest.mark.long
def test_restore_drill(tmp_path):
    """The copy has the keys, and the original keeps serving."""
    with (
        start_server("lmdb", tmp_path / "data") as server,
        revstore.connect(server.url, timeout_s=60) as client,
    ):
        client.put_many([("a", "1"), ("b", "2"), ("c", "3")])
        drill = section(PAGE, "Rehearse a restore")
        outputs = follow(drill, tmp_path, ETCDCTL_ENDPOINTS=server.url)
        assert outputs[-3].split() == ["3"]
        assert client.count() == 3
