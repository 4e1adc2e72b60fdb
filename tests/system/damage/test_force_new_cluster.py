"""``--force-new-cluster`` works on any member that it can, and otherwise writes nothing."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

import revstore
from revstore.errors import ConfigError
from revstore.interfaces.consensus import ConfChange, ConfChangeSingle, ConfChangeType
from revstore.proto.membership_pb2 import Member, RaftAttributes
from revstore_member.replica.startup.conf_entries import add_voter, append_changes
from revstore_member.state.apply.entries import decode_metadata
from revstore_wal.log import SegmentWal
from tests.support.cluster import Cluster
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.faults.damage import digest
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

OTHER = Member(ID=7, raft_attributes=RaftAttributes(peer_urls=["http://other:2380"]))


def create(path: Path, kind: ConfChangeType) -> None:
    """Create a member whose log ends by adding a voter and changing the member itself."""
    with revstore.open(path, consensus="raft") as store:
        store.put("key", "value")
    with closing(SegmentWal(path / "member/wal", b"", False)) as wal:
        local, state = (
            decode_metadata(wal.recovery().metadata)[0],
            wal.recovery().hard_state,
        )
        changes = [add_voter(OTHER), ConfChange((ConfChangeSingle(kind, local),))]
        append_changes(wal, changes, state.term, state.vote)


def test_removed_member_is_refused_untouched(tmp_path: Path) -> None:
    """Its ID can never be added again, so the new cluster would have no voter."""
    create(tmp_path, ConfChangeType.REMOVE_NODE)
    before = digest(tmp_path)
    with pytest.raises(ConfigError, match="was removed"):
        revstore.open(tmp_path, consensus="raft", force_new_cluster=True)
    assert digest(tmp_path) == before


@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
def test_learner_becomes_the_new_cluster(tmp_path: Path) -> None:
    """It accepts writes, also after a restart without the flag."""
    with Cluster(tmp_path, ["lmdb"]) as cluster:
        cluster.start()
        cluster.ctl("put", "kept", "1")
        learner = cluster.add("b", "lmdb", learner=True)
        read = ("get", "kept", "--consistency=s")
        wait_for(lambda: cluster.ctl(*read, on=learner), "the learner")
        cluster.kill()
        for flags in (["--force-new-cluster"], []):
            learner.command = cluster.command(learner, *flags)
            learner.restart(kill=True)
            cluster.ctl("put", "new", "1", on=learner)
            assert cluster.ctl("get", "kept", on=learner) == "kept\n1\n"
