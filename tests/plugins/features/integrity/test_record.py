"""The record of forced recoveries: the decision, its life, and the notes it replaces."""

import json
import shutil
from itertools import permutations

import msgspec
import pytest

from revstore.interfaces.recoveries import Findings, ForcedRecovery, Recoveries, decide
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.startup import layout
from tests.support.members.virtual_cluster import VirtualCluster

OUT = {"is_removed": True}
BEHIND = {"other_has_extra_writes": True}


@pytest.mark.parametrize(
    ("findings", "verdict"),
    [
        ({}, "SERVE"),
        ({"has_extra_writes": True}, "SERVE"),
        (BEHIND, "STOP"),
        (BEHIND | {"chosen_at": 2}, "SERVE"),
        (BEHIND | {"chosen_at": 2, "other_chosen_at": 1}, "SERVE"),
        (BEHIND | {"chosen_at": 2, "other_chosen_at": 2}, "STOP"),
        (BEHIND | {"chosen_at": 2, "other_chosen_at": 3}, "STOP"),
        (OUT, "STOP"),
        (OUT | {"chosen_at": 2}, "STOP"),
        (OUT | {"can_rejoin": True}, "REJOIN"),
        (OUT | {"can_rejoin": True, "has_extra_writes": True}, "STOP"),
        (OUT | {"can_rejoin": True, "kept_quorum": True}, "SERVE_SPLIT"),
    ],
)
def test_decision(findings, verdict):
    """See the tables in the docstring of ``revstore.interfaces.recoveries``."""
    assert decide(Findings(**findings)).name == verdict


def test_records_merge_in_any_order():
    """Members learn of forced recoveries from entries, from peers and from notes."""
    first, second = ForcedRecovery(1.0), ForcedRecovery(2.0, is_chosen=True)
    parts = [
        Recoveries(forced=(second,)),
        Recoveries(forced=(first, second)),
        Recoveries(splits=frozenset({3.0})),
    ]
    for a, b, c in permutations(parts):
        merged = a.merged_with(b).merged_with(c).merged_with(a)
        assert merged == Recoveries((), (first, second), frozenset({3.0}))


def test_status_of_a_peer_without_the_record():
    """Its forced recoveries lack the newer fields."""
    forcing = {"unix_time": 1.0, "removed": [2], "log_end": [1, 1]}
    fields = {"process": 1, "may_be_copy": False, "linked": [], "unix_time": 2.0}
    fields |= {"forcings": [forcing], "majority_s": 0.0, "outlived": []}
    peer = PeerStatus(
        1, 1, (), (), frozenset(), identity=msgspec.convert(fields, IdentityStatus)
    )
    assert peer.find_recovery_without(2) == ForcedRecovery(1.0, frozenset({2}), (1, 1))
    assert peer.find_recovery_without(3) is None


def test_recoveries_that_are_shared_at_once_all_arrive(tmp_path):
    """The second is added while the proposal of the first is pending."""
    forced = (ForcedRecovery(1.0), ForcedRecovery(2.0))
    with VirtualCluster(tmp_path) as cluster:
        cluster.settle()
        record = cluster.elect("a").replica.recovery_record
        for recovery in forced:
            record.share(Recoveries(forced=(recovery,)))
        cluster.until(record.may_serve)
        cluster.advance(0.5)
        assert cluster["b"].replica.store.recoveries.forced == forced


def forced_with_a_backup(cluster, backup):
    member = cluster["a"]
    cluster.settle()
    member.close()
    shutil.copytree(member.path, backup)
    member.start(force_new_cluster=True)
    return member


def put_back(member, backup):
    member.close()
    shutil.rmtree(member.path / "member")
    shutil.copytree(backup, member.path, dirs_exist_ok=True)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["memory", "lmdb"])
def test_forcing_lasts_as_long_as_its_log(tmp_path, backend):
    """It survives a crash before the replay, but not a backup that is put back."""
    with VirtualCluster(tmp_path / "cluster", backend=backend) as cluster:
        member = forced_with_a_backup(cluster, tmp_path / "backup")
        member.crash()
        member.start()
        if backend == "memory":
            member.settle()
        (recovery,) = member.replica.store.recoveries.forced
        assert recovery.removed == {cluster["b"].id, cluster["c"].id}

        put_back(member, tmp_path / "backup")
        member.start()
        member.settle()
        assert member.replica.store.recoveries == Recoveries()


@pytest.mark.slow
def test_a_converted_choice_keeps_its_date_in_memory(tmp_path):
    """A new date at each start would outrank a restore that has happened since."""
    with VirtualCluster(tmp_path, backend="memory") as cluster:
        cluster.settle()
        member = cluster["a"]
        member.close()
        (member.path / "member" / "archive.json").write_text('{"is_forced": true}')
        for unix_time in (7.0, 8.0):
            member.start(unix_time=unix_time)
            assert member.replica.store.recoveries.chosen_at == 7
            member.crash()


@pytest.mark.slow
@pytest.mark.parametrize("is_in_log", [True, False])
def test_notes_are_converted_once(tmp_path, is_in_log):
    """A forced recovery counts only if the log has its removals."""
    with VirtualCluster(tmp_path / "cluster", backend="lmdb") as cluster:
        member = forced_with_a_backup(cluster, tmp_path / "backup")
        member.close()
        if not is_in_log:
            put_back(member, tmp_path / "backup")
        noted = {"unix_time": 5.0, "removed": [cluster["b"].id], "log_end": [1, 3]}
        (member.path / layout.FORCINGS).write_text(json.dumps([noted]))
        (member.path / layout.OUTLIVED).write_text("[6.5]")
        upload_record = member.path / "member" / "archive.json"
        upload_record.write_text('{"span": "name", "is_forced": true}')
        for unix_time in (7.0, 8.0):
            member.start(unix_time=unix_time)
            record = member.replica.store.recoveries
            own = [
                each.unix_time for each in record.forced if each.survivor == member.id
            ]
            assert (5.0 in own, record.chosen_at, record.splits) == (
                is_in_log,
                7,
                {6.5},
            )
            member.crash()
        assert json.loads(upload_record.read_text()) == {"span": "name"}
        assert not (member.path / layout.FORCINGS).exists()
        assert not (member.path / layout.OUTLIVED).exists()
