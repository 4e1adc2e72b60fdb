"""The evidence that stops a member as a copy, or as forced out."""

from __future__ import annotations

import shutil
from itertools import product

import pytest
from msgspec.structs import replace

from revstore_integrity.identity.copy_decision import (
    CopyAction,
    CopyFindings,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_integrity.identity.forced_recovery import find_forcing
from revstore_replica.damage.repair_files import RepairFiles
from revstore_replica.peers.peer_status import KnownMember, PeerStatus
from revstore_replica.peers.standing import Forcing, Standing
from revstore_replica.settings import MemberSettings, PluginChoice
from revstore_replica.startup.forcings import read_forcings
from tests.support.members.virtual_cluster import (
    UNSYNCED_LOG,
    VirtualCluster,
    VirtualMember,
)

HERE, ELSEWHERE = frozenset({"http://a:2380"}), frozenset({"http://x:2380"})
RECORD = RecordedFlags("live", HERE)
KNOWN_COPY = replace(RECORD, is_copy=True)
SAME, ABSENT = GivenFlags("live", HERE), GivenFlags()
NEW_TOKEN, NEW_URLS = GivenFlags("copy", HERE), GivenFlags("live", ELSEWHERE)
BOTH_NEW = GivenFlags("copy", ELSEWHERE)
ITSELF, ORIGINAL = {"responder": Responder.ITSELF}, {"responder": Responder.ORIGINAL}
LINKED = {"is_linked_elsewhere": True}

COPY_TABLE = [
    # The flags, further findings, and the action.
    (BOTH_NEW, {"is_called": True, "recorded": KNOWN_COPY}, "ACCEPT"),
    (SAME, ORIGINAL, "WAIT"),
    (ABSENT, ORIGINAL, "WAIT"),
    (SAME, ORIGINAL | {"has_links": True}, "EXIT"),
    (NEW_URLS, ORIGINAL | {"is_alone": True}, "TAKE_OWN_URLS"),
    (SAME, ORIGINAL | {"is_alone": True}, "ACCEPT"),
    (SAME, ITSELF | LINKED, "ACCEPT"),
    (ABSENT, ITSELF | LINKED, "ACCEPT"),
    (SAME, ITSELF | {"recorded": KNOWN_COPY}, "ACCEPT"),
    (NEW_TOKEN, ITSELF, "ACCEPT"),
    (NEW_TOKEN, ITSELF | LINKED, "WAIT"),
    (NEW_TOKEN, ITSELF | {"recorded": KNOWN_COPY}, "WAIT"),
    (SAME, {}, "PRESUME"),
    (ABSENT, {}, "PRESUME"),
    (NEW_TOKEN, {}, "PRESUME"),
    (NEW_URLS, {}, "PRESUME"),
    (GivenFlags(token="copy"), {}, "PRESUME"),
    (GivenFlags(peer_urls=ELSEWHERE), {}, "PRESUME"),
    (BOTH_NEW, {}, "WAIT"),
    (BOTH_NEW, {"listed_urls": ELSEWHERE}, "PRESUME"),
    (BOTH_NEW, {"recorded": RecordedFlags("etcd-cluster", HERE)}, "WAIT"),
    (ABSENT, {"recorded": KNOWN_COPY}, "WAIT"),
    (ABSENT, {"is_alone": True}, "ACCEPT"),
    (ABSENT, {"is_alone": True, "is_forced": True}, "ACCEPT"),
    (NEW_URLS, {"is_alone": True, "is_forced": True}, "TAKE_OWN_URLS"),
    (BOTH_NEW, {"is_alone": True}, "TAKE_OWN_URLS"),
]


@pytest.mark.parametrize(("flags", "others", "action"), COPY_TABLE)
def test_copy_table(flags, others, action):
    """Each finding leads to its action, and only a copy is given a reason."""
    verdict = decide_copy(CopyFindings(flags, RECORD, HERE)._replace(**others))
    assert verdict.action is CopyAction[action]
    assert bool(verdict.reason) == (action not in ("ACCEPT", "PRESUME"))


def test_absent_flags_are_no_evidence():
    """Without flags, a member keeps its record and runs, until the original responds."""
    flags = GivenFlags.of(MemberSettings(data_dir="unused"))
    for responder in (Responder.NONE, Responder.ITSELF):
        for switches in product((False, True), repeat=5):
            found = CopyFindings(flags, RECORD, HERE, responder, *switches)
            assert decide_copy(found)[1:] == (RECORD, ""), found


def test_only_a_response_marks_a_copy():
    """A suspicion that rests on flags ends when they are corrected."""
    assert decide_copy(CopyFindings(BOTH_NEW, RECORD, HERE)).record == RECORD
    found = CopyFindings(BOTH_NEW, RECORD, HERE, Responder.ORIGINAL)
    assert decide_copy(found).record == KNOWN_COPY


@pytest.mark.parametrize(
    ("removed", "is_listed", "is_confirmed", "counts"),
    [
        (2, False, False, True),
        (2, False, True, True),
        (2, True, True, True),
        (2, True, False, False),
        (3, False, True, False),
    ],
)
def test_forcing_table(removed, is_listed, is_confirmed, counts):
    """A peer's note counts if its log or its member list confirms it."""
    forcing = Forcing(1.0, frozenset({removed}), (1, 1))
    standing = Standing(
        1, False, frozenset(), 2.0, (forcing,), 0.0, frozenset(), is_confirmed
    )
    members = (KnownMember(2, (), True),) if is_listed else ()
    peer = PeerStatus(1, 1, members, (), frozenset(), standing=standing)
    assert find_forcing(peer, 2) == (forcing if counts else None)


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["memory", "lmdb"])
def test_forcing_lasts_as_long_as_its_log(tmp_path, backend):
    """It survives a crash before the replay, but not a backup that is put back."""
    with VirtualCluster(tmp_path / "cluster", backend=backend) as cluster:
        member = cluster["a"]
        cluster.settle()
        member.close()
        shutil.copytree(member.path, tmp_path / "backup")
        member.start(force_new_cluster=True)
        member.crash()
        member.start()
        assert read_forcings(RepairFiles(member.path))

        member.close()
        shutil.rmtree(member.path / "member")
        shutil.copytree(tmp_path / "backup", member.path, dirs_exist_ok=True)
        member.start()
        assert not read_forcings(RepairFiles(member.path))


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["memory", "lmdb"])
@pytest.mark.parametrize("flags", [{}, {"peer_urls": ("http://b:2380",)}])
def test_absent_flags_name_no_other_owner(tmp_path, backend, flags):
    """A member opens its directory, even if a peer has the default URL."""
    with VirtualCluster(tmp_path, count=0) as cluster:
        roster = {"a": ("http://localhost:2380",), "b": ("http://b:2380",)}
        member = VirtualMember(cluster, "b", tmp_path / "b")
        cluster.members["b"], cluster.urls = member, roster
        member.start(backend=backend, cluster_token="live")
        member.settle()
        member.close()
        log, raft = PluginChoice("segment", UNSYNCED_LOG), PluginChoice("raft")
        replica = member.open(
            member.path, name="b", backend=backend, wal=log, consensus=raft, **flags
        )
        assert replica.member_id == member.id
