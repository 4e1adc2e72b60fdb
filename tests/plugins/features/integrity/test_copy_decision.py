"""The evidence that stops a member as a copy."""

from __future__ import annotations

from itertools import product

import pytest
from msgspec.structs import replace

from revstore_features.integrity.identity.copy_decision import (
    CopyAction,
    CopyFindings,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_member.replica.settings import MemberSettings, PluginChoice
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
LINKED = {"is_connected_elsewhere": True}

COPY_TABLE = [
    # The flags, further findings, and the action.
    (BOTH_NEW, {"was_dialed": True, "recorded": KNOWN_COPY}, "ACCEPT"),
    (SAME, ORIGINAL, "WAIT"),
    (ABSENT, ORIGINAL, "WAIT"),
    (SAME, ORIGINAL | {"has_dialed_peers": True}, "EXIT"),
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
