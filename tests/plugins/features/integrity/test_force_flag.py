"""``--force-new-cluster`` takes effect beside dead peers and on copies, and only there."""

from __future__ import annotations

import asyncio
from math import inf

import msgspec
import pytest
from msgspec.structs import replace

from revstore.errors import ConfigError
from revstore.proto import rpc_pb2
from revstore_features.integrity.identity.copy_decision import RecordedFlags
from revstore_features.integrity.identity.force_flag import ForceFlag
from revstore_member.replica.damage import repair
from revstore_member.replica.damage.notes import Contacts
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.peers.peer_status import (
    KnownMember,
    PeerStatus,
    encode_peer_status,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.force_record import FlagNote, ForceRecord
from tests.support.clock import ManualClock

CLUSTER, OWN = 7, 1
URLS = {member: f"http://m{member}:2380" for member in (1, 2, 3)}
HISTORIES = {
    "new": FlagNote(is_given=False),
    "leftover": FlagNote(is_given=True, boot_id="this boot"),
    "unrecorded": None,
    "rebooted": FlagNote(is_given=True, boot_id="an earlier boot"),
}


def status(member, *, linked=(), may_be_copy=False, **changes):
    members = tuple(KnownMember(each, (url,), True) for each, url in URLS.items())
    identity = IdentityStatus(
        9, may_be_copy, frozenset(linked), 0.0, (), 0.0, frozenset()
    )
    whole = PeerStatus(member, CLUSTER, members, (tuple(URLS),), frozenset())
    return {
        URLS[member]: encode_peer_status(replace(whole, identity=identity, **changes))
    }


def member_list(*responding):
    listing = rpc_pb2.MemberListResponse(
        header={"cluster_id": CLUSTER},
        members=[{"ID": member, "peerURLs": [url]} for member, url in URLS.items()],
    )
    return {URLS[member]: listing.SerializeToString() for member in responding}


BOTH = status(2) | status(3)
# The responses, this member's flags, and the outcome for each of ``HISTORIES``.
SITUATIONS = {
    "dead peers": ({}, {}, "force late late ignore"),
    "both peers": (BOTH, {}, "refuse ignore ignore ignore"),
    "a leader": (
        status(2, active=frozenset({2, 3})),
        {},
        "refuse ignore ignore ignore",
    ),
    "one peer": (status(2), {}, "force ignore ignore ignore"),
    "etcd's protocol": (member_list(2, 3), {}, "refuse ignore ignore ignore"),
    "peers without logs": (
        status(2, voter_sets=()) | status(3, voter_sets=()),
        {},
        "force late late ignore",
    ),
    "another cluster": (status(2, cluster_id=8), {}, "force late late ignore"),
    "waiting copies": (status(2, may_be_copy=True), {}, "force late late ignore"),
    "the original": (BOTH | status(OWN), {}, "force force force force"),
    "an etcd original": (member_list(1, 2, 3), {}, "force force force force"),
    "a link to its ID": (
        status(2, linked={OWN}) | status(3),
        {},
        "force ignore ignore ignore",
    ),
    "own URLs": (BOTH, {"peer_urls": ("http://x:2380",)}, "force force force force"),
    "own deployment": (
        {},
        {"peer_urls": ("http://x:2380",), "cluster_token": "copy"},
        "force force force force",
    ),
    "no URL flag": (
        BOTH,
        {"peer_urls": ("http://localhost:2380",)},
        "refuse ignore ignore ignore",
    ),
}


class Peers:
    """A messenger whose peers respond from ``up_at`` on."""

    def __init__(self, responses, up_after_s=0.0):
        self.clock = ManualClock()
        self.started_at = self.clock.time
        self._responses = responses
        self._up_at = self.started_at + up_after_s

    async def sleep(self, time_s):
        self.clock.time += time_s

    async def ask(self, urls, query):
        responses = self._responses if self.clock.time >= self._up_at else {}
        return {url: responses.get(url, b"") for url in urls}


class UsedFiles(RepairFiles):
    def lacks_member(self):
        return False


def prepare(path, history):
    others = (URLS[2], URLS[3])
    notes = {
        layout.CONTACTS: Contacts(OWN, CLUSTER, others),
        layout.DEPLOYMENT: RecordedFlags("live", frozenset({URLS[OWN]})),
        layout.FORCE_FLAG: HISTORIES[history],
    }
    for name, note in notes.items():
        if note is not None:
            (path / name).write_bytes(msgspec.json.encode(note))


def start(path, peers, **flags):
    """Return the outcome; "late" is a forced recovery after the full wait."""
    usual = {
        "peer_urls": (URLS[OWN],),
        "cluster_token": "live",
        "force_new_cluster": True,
    }
    settings = MemberSettings(data_dir=path, **usual | flags)
    record = ForceRecord(UsedFiles(path), settings.force_new_cluster, "this boot")
    flag = ForceFlag(settings, UsedFiles(path), record)
    try:
        is_forced = settings.force_new_cluster and asyncio.run(flag.takes_effect(peers))
    except ConfigError:
        return "refuse"
    record.save()
    if not is_forced:
        return "ignore"
    waited_s = peers.clock.time - peers.started_at
    assert waited_s in (0, repair.peer_wait_s(settings))
    return "late" if waited_s else "force"


@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("situation", SITUATIONS)
def test_table(tmp_path, situation, history):
    """The outcome depends on the flag's age, on the peers, and on being a copy."""
    responses, flags, outcomes = SITUATIONS[situation]
    prepare(tmp_path, history)
    expected = dict(zip(HISTORIES, outcomes.split(), strict=True))[history]
    assert start(tmp_path, Peers(responses), **flags) == expected


@pytest.mark.parametrize("history", ["leftover", "unrecorded"])
@pytest.mark.parametrize(("up_after_s", "outcome"), [(14, "ignore"), (inf, "late")])
def test_peers_that_restart_too(tmp_path, history, up_after_s, outcome):
    """A leftover flag gives them time to return."""
    prepare(tmp_path, history)
    assert start(tmp_path, Peers(status(2), up_after_s)) == outcome


def test_age_across_starts(tmp_path):
    """Restarts never revive a flag from before a reboot, but a start without it does."""
    prepare(tmp_path, "rebooted")
    assert [start(tmp_path, Peers({})) for _ in range(2)] == ["ignore", "ignore"]
    start(tmp_path, Peers({}), force_new_cluster=False)
    assert [start(tmp_path, Peers({})) for _ in range(2)] == ["force", "late"]
