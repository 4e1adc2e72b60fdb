"""The decisions on a repair and on an empty start agree with their tables."""

import asyncio
from itertools import product
from unittest.mock import AsyncMock, Mock

import pytest

from revstore.errors import ConfigError, StorageError
from revstore_member.replica.damage.repair_decision import (
    REPAIRS_MAX,
    Ids,
    Support,
    explain_no_source,
    find_rebuild_source,
    find_refusal,
    find_sources,
    find_unsupported,
)
from revstore_member.replica.peers.peer_status import KnownMember, PeerStatus
from revstore_member.server import empty_start
from tests.support.tables import first_match, switches

OWN = Ids(member_id=1, cluster_id=7)
URLS = ("http://a:2380",)
ENTRIES = {
    "served": (KnownMember(1, URLS, True),),
    "never served": (KnownMember(1, URLS, False),),
    "moved": (KnownMember(1, ("http://x:2380",), True),),
    "replaced": (KnownMember(9, URLS, True),),
    "removed": (),
}


def status(peer=2, entry="served", cluster_id=7, active=()):
    return PeerStatus(peer, cluster_id, ENTRIES[entry], ((1, 2, 3),), frozenset(active))


def assert_says(text, expected):
    assert expected in text if expected else not text


def test_configurations():
    """The first missing precondition is named."""
    for has_peers, is_etcd, is_enabled, can_refill in switches(4):
        support = Support(has_peers, is_etcd, is_enabled, "solo", can_refill)
        expected = first_match(
            (not has_peers, "no peers"),
            (is_etcd, "etcd's peer protocol"),
            (not is_enabled, "--self-repair"),
            (not can_refill, "'solo'"),
            (True, ""),
        )
        assert_says(find_unsupported(support), expected)


def test_refusals():
    """Only the limit gives way to a repair that has already moved the files."""
    cases = product(("", "unsupported"), range(REPAIRS_MAX + 2), switches(2))
    for unsupported, count, (is_forced, is_resumed) in cases:
        refusal = find_refusal(
            unsupported,
            is_forced=is_forced,
            recent_repairs=count,
            is_resumed=is_resumed,
        )
        expected = first_match(
            (is_forced, "--force-new-cluster"),
            (unsupported, "unsupported"),
            (is_resumed, ""),
            (count >= REPAIRS_MAX, "replace its disk"),
            (True, ""),
        )
        assert_says(refusal, expected)


def test_sources():
    """A source has seen this very member serve; any other peer gives a reason."""
    for entry, cluster_id, active in product(ENTRIES, (7, 8), ((), (2, 3))):
        responses = [status(entry=entry, cluster_id=cluster_id, active=active)]
        is_source = (entry, cluster_id) == ("served", 7)
        assert bool(find_sources(responses, URLS, OWN)) == is_source
        without_ids = find_sources(responses, URLS, None)
        assert bool(without_ids) == (entry in ("served", "replaced"))
        assert explain_no_source(responses, URLS, OWN).startswith(
            first_match(
                (cluster_id != 7, "no healthy peer"),
                (entry in ("removed", "replaced") and active, "it was removed"),
                (entry == "moved", "the cluster has other URLs"),
                (entry == "never served" and active, "the cluster has never seen"),
                (True, "no healthy peer"),
            )
        )


@pytest.mark.parametrize(("active", "can_rebuild"), [((2, 3), True), ((1, 3), False)])
def test_leader_as_source(active, can_rebuild):
    """It is asked first, but allows a rebuild only if it does not need this member."""
    sources = find_sources([status(2), status(3, active=active)], URLS, OWN)
    assert [source.status.member_id for source in sources] == [3, 2]
    assert find_rebuild_source(sources) == (sources[0] if can_rebuild else None)


@pytest.mark.parametrize(
    "error", [None, ConfigError("data"), StorageError("no access")]
)
@pytest.mark.parametrize(("existed", "exists_later"), switches(2))
def test_empty_start(monkeypatch, error, existed, exists_later):
    """The archive stops a start only if the store exists nowhere else."""
    monkeypatch.setattr(empty_start, "check_no_history", Mock(side_effect=error))
    exists = AsyncMock(side_effect=[existed, exists_later])
    check = empty_start.check_new_store(Mock(), exists, "")
    if existed or error is None or exists_later:
        asyncio.run(check)
    else:
        with pytest.raises(type(error)):
            asyncio.run(check)
