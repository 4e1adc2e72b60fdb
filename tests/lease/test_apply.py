"""Effects of grants, revocations and checkpoints on the store."""

from __future__ import annotations

import pytest

from revstore import errors
from revstore.errors import ApiError
from tests.lease.support import Leases


def test_grant_is_stored_without_new_revision(leases: Leases) -> None:
    """A lease is stored with its time to live; the revision stays."""
    assert leases.grant(42, 100) == 100
    assert leases.rows() == {42: (100, 0)}
    assert leases.store.revision == 1
    assert leases.store.lease_exists(42)


@pytest.mark.parametrize("asked", [0, -5, 1, 2])
def test_minimum_ttl(leases: Leases, asked: int) -> None:
    """A TTL below the minimum, including zero or negative, is raised to the minimum."""
    assert leases.grant(1, asked) == 2
    assert leases.rows() == {1: (2, 0)}


def test_negative_ids(leases: Leases) -> None:
    """Negative IDs work in rows, keys and responses (etcd 14239)."""
    assert leases.grant(-3, 100) == 100
    leases.put(b"a", -3)
    assert leases.store.lease_keys(-3) == [b"a"]
    assert leases.lessor.renew(-3) == 100
    assert leases.open_lessor().leases() == [-3]
    leases.revoke(-3)
    assert leases.store.get(b"a") is None
    assert not leases.store.lease_exists(-3)


def test_rejected_grants_change_nothing(leases: Leases) -> None:
    """ID 0, a duplicate ID and an excessive TTL each get a distinct error."""
    leases.grant(1, 100)
    for lease_id, ttl, error in (
        (0, 100, errors.LEASE_NOT_FOUND),
        (1, 100, errors.LEASE_EXIST),
        (2, 9_000_000_001, errors.LEASE_TTL_TOO_LARGE),
        (1, 9_000_000_001, errors.LEASE_TTL_TOO_LARGE),
    ):
        with pytest.raises(ApiError) as caught:
            leases.grant(lease_id, ttl)
        assert caught.value == error
    assert leases.rows() == {1: (100, 0)}
    assert leases.grant(2, 9_000_000_000) == 9_000_000_000


def test_revocation_deletes_its_keys_in_order(leases: Leases) -> None:
    """All keys are deleted in order in one revision, together with the lease row.

    etcd 13205: leases leaked when the row and keys were not changed atomically.
    """
    leases.grant(1, 100)
    leases.grant(2, 100)
    for key in (b"c", b"a", b"b"):
        leases.put(key, 1)
    leases.put(b"other", 2)
    leases.put(b"b", 2)
    leases.store.drain_events()
    assert leases.revoke(1).revision == 7
    events = leases.store.drain_events()
    assert [
        (event.key, event.revision, event.sub, event.deleted) for event in events
    ] == [
        (b"a", 7, 0, True),
        (b"c", 7, 1, True),
    ]
    assert leases.rows() == {2: (100, 0)}
    assert leases.store.lease_keys(2) == [b"b", b"other"]
    assert leases.lessor.time_to_live(1) is None


def test_revoking_empty_lease_keeps_revision(leases: Leases) -> None:
    """A lease without keys leaves no trace; a second revocation finds nothing."""
    leases.grant(1, 100)
    leases.revoke(1)
    assert leases.store.revision == 1
    assert leases.rows() == {}
    with pytest.raises(ApiError) as caught:
        leases.revoke(1)
    assert caught.value == errors.LEASE_NOT_FOUND
    leases.grant(1, 50)
    assert leases.lessor.time_to_live(1) == (50, 50)


def test_checkpoint_is_stored(leases: Leases) -> None:
    """The remaining TTL survives a restart and is used by a new primary.

    A value of 0 clears it, and unknown leases are skipped. See etcd 13508, 13491.
    """
    leases.grant(1, 1000)
    leases.checkpoint((99, 5), (1, 400))
    assert leases.rows() == {1: (1000, 400)}
    other = leases.open_lessor()
    other.promote(0)
    assert other.time_to_live(1) == (400, 1000)
    leases.checkpoint((1, 0))
    assert leases.rows() == {1: (1000, 0)}
    other = leases.open_lessor()
    other.promote(0)
    assert other.time_to_live(1) == (1000, 1000)


def test_followers_store_same_rows(leases: Leases) -> None:
    """Deadlines are not stored, so a follower ends up with the same rows."""
    other = Leases()
    for member in (leases, other):
        member.grant(1, 10)
        member.grant(2, 10)
        member.put(b"a", 1)
    leases.pass_time(1000)
    assert leases.lessor.expired() == [1, 2]
    for member in (leases, other):
        member.checkpoint((2, 3))
        member.revoke(1)
    assert leases.rows() == other.rows() == {2: (10, 3)}
    assert leases.store.hash_kv() == other.store.hash_kv()
    other.store.close()
