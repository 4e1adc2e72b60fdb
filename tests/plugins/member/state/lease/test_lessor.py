"""Lease grants, revocations and checkpoints, and expiry on the primary."""

from __future__ import annotations

from itertools import product
from random import Random
from unittest.mock import Mock

import pytest

from revstore import errors
from revstore.common.steps import finish
from revstore.proto import rpc_pb2
from revstore.proto.lease_pb2 import Lease as LeaseRow
from revstore.types import ApplyResult
from revstore_member.state.apply.kv import apply_put
from revstore_member.state.lease import lessor as lessor_module
from revstore_member.state.lease.apply import (
    apply_checkpoint,
    apply_grant,
    apply_revoke,
)
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.tables import LEASE
from revstore_member.state.plans import PutPlan
from tests.support.clock import ManualClock
from tests.support.lease_keys import lease_keys
from tests.support.store import memory_store, outcome, put


def lease_ids(lessor: Lessor) -> list[int]:
    return list(finish(lessor.sort_leases()))


class Leases:
    """A store and a primary lessor, with requests applied immediately."""

    def __init__(self, *, checkpoints: bool = False) -> None:
        self.store = memory_store()
        self.clock = ManualClock()
        self.checkpoints = checkpoints
        self.lessor = self.open_lessor()
        self.lessor.promote(0)

    def open_lessor(self) -> Lessor:
        """Open a new lessor on the same rows, as a restart or a new leader would."""
        return Lessor(
            self.store, self.clock, random=Random(1), checkpoints=self.checkpoints
        )

    def grant(self, lease_id: int, ttl: int) -> int:
        """Grant a lease and return the granted TTL."""
        request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        result = apply_grant(self.store, self.lessor, request)
        response = rpc_pb2.LeaseGrantResponse.FromString(result.body)
        assert lease_id == response.ID
        return response.TTL

    def grant_many(self, count: int, ttl: int) -> None:
        for lease_id in range(1, count + 1):
            self.grant(lease_id, ttl)

    def revoke(self, lease_id: int) -> ApplyResult:
        request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
        return finish(apply_revoke(self.store, self.lessor, request))

    def checkpoint(self, *pairs: tuple[int, int]) -> ApplyResult:
        request = rpc_pb2.LeaseCheckpointRequest()
        for lease_id, remaining in pairs:
            request.checkpoints.add(ID=lease_id, remaining_TTL=remaining)
        return apply_checkpoint(self.store, self.lessor, request)

    def put(self, key: bytes, lease_id: int) -> None:
        put(self.store, key, b"", lease_id)

    def rows(self) -> dict[int, tuple[int, int]]:
        """Return the stored TTL and remaining TTL by lease ID."""
        rows = [LeaseRow.FromString(row) for _, row in self.store.system.scan(LEASE)]
        return {row.ID: (row.TTL, row.RemainingTTL) for row in rows}

    def advance(self, seconds: float) -> None:
        self.clock.time += seconds

    def expired_after(self, seconds: float) -> list[int]:
        self.advance(seconds)
        return self.lessor.expired()

    def checkpoints_after(self, seconds: float) -> list[tuple[int, int]]:
        self.advance(seconds)
        return [(c.ID, c.remaining_TTL) for c in self.lessor.checkpoints()]


@pytest.fixture
def leases() -> Leases:
    return Leases()


def test_grant_is_stored_without_new_revision(leases: Leases) -> None:
    """A grant stores the lease and its TTL without changing the revision."""
    assert leases.grant(42, 100) == 100
    assert leases.rows() == {42: (100, 0)}
    assert leases.store.revision == 1
    assert leases.store.system.lease_exists(42)


@pytest.mark.parametrize("requested", [0, -5, 1, 2])
def test_minimum_ttl(leases: Leases, requested: int) -> None:
    """A TTL below the minimum, including zero or negative, is raised to the minimum."""
    assert leases.grant(1, requested) == 2
    assert leases.rows() == {1: (2, 0)}


def test_negative_ids(leases: Leases) -> None:
    """Negative IDs work in rows, attached keys and responses (etcd #14239)."""
    assert leases.grant(-3, 100) == 100
    leases.put(b"a", -3)
    assert lease_keys(leases.store, -3) == [b"a"]
    assert leases.lessor.renew(-3) == 100
    assert lease_ids(leases.open_lessor()) == [-3]
    leases.revoke(-3)
    assert leases.store.get(b"a") is None
    assert not leases.store.system.lease_exists(-3)


@pytest.mark.parametrize("flushes", list(product((False, True), repeat=2)))
def test_puts_see_grants_and_revocations(leases: Leases, flushes) -> None:
    """A put's lease must exist now, whatever earlier puts have found."""
    request = PutPlan(b"k", lease=7)
    for _ in range(2):
        assert outcome(apply_put, leases.store, request) == errors.LEASE_NOT_FOUND
        leases.grant(7, 100)
        if flushes[0]:
            leases.store.flushes.flush()
        apply_put(leases.store, request)
        if flushes[1]:
            leases.store.flushes.flush()
        leases.revoke(7)


def test_rejected_grants_change_nothing(leases: Leases) -> None:
    """ID 0, a duplicate ID and an excessive TTL each get a distinct error."""
    leases.grant(1, 100)
    for lease_id, ttl, error in (
        (0, 100, errors.LEASE_NOT_FOUND),
        (1, 100, errors.LEASE_EXIST),
        (2, 9_000_000_001, errors.LEASE_TTL_TOO_LARGE),
        (1, 9_000_000_001, errors.LEASE_TTL_TOO_LARGE),
    ):
        assert outcome(leases.grant, lease_id, ttl) == error
    assert leases.rows() == {1: (100, 0)}
    assert leases.grant(2, 9_000_000_000) == 9_000_000_000


def test_revocation_deletes_its_keys_in_order(leases: Leases) -> None:
    """All keys are deleted in order in one revision, together with the lease row.

    etcd #13205: leases leaked when the row and keys were not changed atomically.
    """
    leases.grant_many(2, 100)
    for key in (b"c", b"a", b"b"):
        leases.put(key, 1)
    leases.put(b"other", 2)
    leases.put(b"b", 2)
    leases.store.drain_events()
    assert leases.revoke(1).revision == 7
    events = [
        (e.key, e.revision, e.sub, e.deleted) for e in leases.store.drain_events()
    ]
    assert events == [(b"a", 7, 0, True), (b"c", 7, 1, True)]
    assert leases.rows() == {2: (100, 0)}
    assert lease_keys(leases.store, 2) == [b"b", b"other"]
    assert leases.lessor.time_to_live(1) is None


def test_revoking_empty_lease_keeps_revision(leases: Leases) -> None:
    """Revoking a lease with no keys creates no revision, and frees its ID."""
    leases.grant(1, 100)
    leases.revoke(1)
    assert leases.store.revision == 1
    assert leases.rows() == {}
    assert outcome(leases.revoke, 1) == errors.LEASE_NOT_FOUND
    leases.grant(1, 50)
    assert leases.lessor.time_to_live(1) == (50, 50)


def test_checkpoint_is_stored(leases: Leases) -> None:
    """The remaining TTL survives a restart and is used by a new primary.

    A value of 0 clears it, and unknown leases are skipped. See etcd #13508, #13491.
    """
    leases.grant(1, 1000)
    for remaining, expected in ((400, 400), (0, 1000)):
        leases.checkpoint((99, 5), (1, remaining))
        assert leases.rows() == {1: (1000, remaining)}
        other = leases.open_lessor()
        other.promote(0)
        assert other.time_to_live(1) == (expected, 1000)


def test_followers_store_same_rows(leases: Leases) -> None:
    """Deadlines are not stored, so a follower ends up with the same rows."""
    other = Leases()
    other.lessor.demote()
    for member in (leases, other):
        member.grant_many(2, 10)
        member.put(b"a", 1)
    assert leases.expired_after(1000) == [1, 2]
    for member in (leases, other):
        member.checkpoint((2, 3))
        member.revoke(1)
    assert leases.rows() == other.rows() == {2: (10, 3)}
    assert leases.store.hash_kv() == other.store.hash_kv()


def drain(leases: Leases) -> list[int]:
    """Revoke all expired leases, as a shell does; return their IDs in order."""
    revoked = []
    for _ in range(10_000):
        expired = leases.lessor.expired()
        for lease_id in expired:
            leases.revoke(lease_id)
        revoked += expired
        deadline = leases.lessor.next_deadline()
        if deadline is None or deadline > leases.clock.time:
            return revoked
    raise AssertionError("expiry did not finish")


def test_remaining_time_is_rounded_down(leases: Leases) -> None:
    """A 100 s lease reports 99 s remaining right after the grant."""
    leases.grant(1, 100)
    leases.advance(0.001)
    assert leases.lessor.time_to_live(1) == (99, 100)
    leases.advance(99.5)
    assert leases.lessor.time_to_live(1) == (0, 100)
    leases.advance(50)
    assert leases.lessor.time_to_live(1) == (0, 100)
    assert leases.lessor.time_to_live(9) is None


def test_lease_expires_at_deadline(leases: Leases) -> None:
    """A lease never expires early, and is reported only once."""
    leases.grant(1, 10)
    assert leases.lessor.next_deadline() == 1010.0
    assert leases.expired_after(9.999) == []
    assert leases.expired_after(0.001) == [1]
    assert leases.lessor.expired() == []
    assert leases.lessor.next_deadline() is None


def test_renewal_resets_ttl(leases: Leases) -> None:
    """A renewed lease gets its full TTL again."""
    leases.grant(1, 10)
    leases.advance(9)
    assert leases.lessor.renew(1) == 10
    assert leases.expired_after(9) == []
    assert leases.lessor.next_deadline() == 1019.0
    assert leases.expired_after(1) == [1]


def test_expired_lease_cannot_be_renewed(leases: Leases) -> None:
    """Renewing an expired lease returns 0, even after a failed revocation.

    etcd #20615: success was reported for a lease that was being revoked.
    """
    assert leases.lessor.renew(1) == 0
    leases.grant(1, 10)
    leases.advance(10)
    assert leases.lessor.renew(1) == 0
    assert leases.lessor.expired() == [1]
    assert leases.lessor.renew(1) == 0
    leases.lessor.revoke_failed(1)
    assert leases.lessor.renew(1) == 0
    leases.revoke(1)
    assert leases.lessor.renew(1) == 0


def test_failed_revocation_is_retried(leases: Leases) -> None:
    """The retry is delayed by three seconds."""
    leases.grant(1, 10)
    assert leases.expired_after(10) == [1]
    leases.lessor.revoke_failed(1)
    leases.lessor.revoke_failed(1)
    assert leases.lessor.expired() == []
    assert leases.expired_after(3) == [1]
    leases.revoke(1)
    leases.lessor.revoke_failed(1)
    assert leases.lessor.next_deadline() is None


def test_concurrent_revocations_are_limited(leases: Leases) -> None:
    """At most 16 revocations are in flight; each completion frees a slot."""
    leases.grant_many(40, 10)
    leases.advance(10)
    first = leases.lessor.expired(500)
    assert len(first) == 16
    assert leases.lessor.expired(500) == []
    assert leases.lessor.next_deadline() is None
    for lease_id in first[:4]:
        leases.revoke(lease_id)
    assert len(leases.lessor.expired(3)) == 3
    assert len(leases.lessor.expired()) == 1


def test_revocations_are_rate_limited(leases: Leases) -> None:
    """At most 500 revocations start per half second, however fast they complete."""
    leases.grant_many(1201, 10)
    leases.advance(10)
    counts = []
    while leases.rows():
        counts.append(len(drain(leases)))
        deadline = leases.lessor.next_deadline()
        if deadline is not None:
            assert deadline == pytest.approx(leases.clock.time + 0.5)
        leases.advance(0.5)
    assert counts == [500, 500, 201]


def test_renewing_does_not_fill_the_queue(leases: Leases) -> None:
    """Repeated renewals keep many leases alive in bounded memory."""
    leases.grant_many(100, 10)
    for _ in range(500):
        leases.advance(1)
        for lease_id in range(1, 101):
            assert leases.lessor.renew(lease_id) == 10
        assert leases.lessor.expired() == []
    assert len(leases.lessor._queue._heap) == 100


def test_lease_churn_does_not_fill_queue(leases: Leases) -> None:
    """Revoked leases with distant deadlines are dropped; a reused ID is a new lease."""
    for _ in range(2000):
        leases.grant(1, 100_000)
        leases.revoke(1)
    assert len(leases.lessor._queue._heap) < 100
    leases.grant(1, 10)
    leases.revoke(1)
    leases.grant(1, 20)
    assert leases.expired_after(15) == []
    assert leases.expired_after(5) == [1]


def test_only_primary_expires_leases(leases: Leases) -> None:
    """A demoted member drops its revocations and stops renewing (etcd #15247)."""
    leases.grant_many(2, 10)
    leases.advance(10)
    assert leases.lessor.expired(1) == [1]
    leases.lessor.demote()
    assert leases.lessor.expired() == []
    assert leases.lessor.next_deadline() is None
    assert leases.lessor.renew(2) == 0
    assert leases.lessor.time_to_live(2) == (10, 10)
    leases.lessor.revoke_failed(1)
    leases.grant(3, 10)
    assert leases.expired_after(1000) == []


def test_new_primary_extends_leases(leases: Leases) -> None:
    """A leader change can extend a lease but never shortens it."""
    leases.grant(1, 10)
    leases.grant(2, 60)
    leases.advance(9)
    leases.lessor.promote(1.5)
    assert leases.lessor.time_to_live(1) == (11, 10)
    assert leases.lessor.renew(1) == 10
    assert leases.lessor.time_to_live(1) == (11, 10)
    assert leases.expired_after(11.4) == []
    assert leases.expired_after(0.2) == [1]
    leases.lessor.promote(1.5)
    assert leases.lessor.renew(1) == 10


def test_leases_are_reloaded(leases: Leases) -> None:
    """All leases are restored after a restart or snapshot install."""
    leases.grant(1, 10)
    leases.grant(2, 60)
    other = leases.open_lessor()
    assert lease_ids(other) == [1, 2]
    assert not other.is_primary
    other.promote(0)
    assert lease_ids(other) == [1, 2]
    leases.revoke(1)
    other.reload()
    assert not other.is_primary
    assert lease_ids(other) == [2]


def test_leases_are_listed_by_expiry(
    leases: Leases, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The lease that expires first is listed first, even across sort steps."""
    monkeypatch.setattr("revstore_member.state.lease.lessor.SORT_STEP_LEASES", 2)
    leases.grant(1, 30)
    leases.grant(2, 10)
    leases.grant(3, 20)
    leases.advance(5)
    leases.lessor.renew(2)
    assert lease_ids(leases.lessor) == [2, 3, 1]
    leases.advance(9)
    leases.lessor.renew(2)
    assert lease_ids(leases.lessor) == [3, 2, 1]


@pytest.mark.parametrize(("count", "staggered"), [(998, False), (1500, True)])
def test_mass_expiry_is_staggered(leases: Leases, count: int, staggered: bool) -> None:
    """A new primary throttles a burst of expirations to 750 per second."""
    leases.grant_many(count, 10)
    leases.grant(count + 1, 100)
    leases.lessor.promote(1)
    deadlines = sorted(lease.deadline for lease in leases.lessor._leases.values())
    assert deadlines[0] == 1011.0
    assert deadlines[-1] == 1101.0
    assert staggered or set(deadlines[:-1]) == {1011.0}
    for start in range(0, count - 751, 50) if staggered else ():
        assert deadlines[start + 750] - deadlines[start] == pytest.approx(1.0)


def test_ids_are_positive_and_unused(leases: Leases) -> None:
    """Generated IDs fit in 63 bits, and are nonzero and unused."""
    random = Mock(getrandbits=Mock(side_effect=[0, 7, 8]))
    leases.grant(7, 10)
    assert Lessor(leases.store, leases.clock, random=random).make_id() == 8
    random.getrandbits.assert_called_with(63)


def test_work_is_bounded(leases: Leases, monkeypatch: pytest.MonkeyPatch) -> None:
    """Stale deadlines are handled in batches; the next deadline signals more work."""
    monkeypatch.setattr(lessor_module, "EXAMINED_MAX", 10)
    leases.grant_many(25, 10)
    leases.advance(5)
    for lease_id in range(1, 25):
        leases.lessor.renew(lease_id)
    leases.advance(5)
    expired = []
    for _ in range(2):
        expired += leases.lessor.expired()
        deadline = leases.lessor.next_deadline()
        assert deadline is not None
        assert deadline <= leases.clock.time
    expired += leases.lessor.expired()
    assert expired == [25]


def test_long_leases_are_checkpointed() -> None:
    """Only long leases are checkpointed, every five minutes, with TTLs rounded up."""
    leases = Leases(checkpoints=True)
    leases.grant(1, 1000)
    leases.grant(2, 300)
    assert leases.lessor.checkpoints() == []
    assert leases.lessor.next_deadline() == 1300.0
    assert leases.checkpoints_after(300.25) == [(1, 700)]
    assert leases.checkpoints_after(0) == []
    assert leases.checkpoints_after(300) == [(1, 400)]


def test_checkpoints_resume_after_renewal() -> None:
    """A lease keeps being checkpointed after each renewal."""
    leases = Leases(checkpoints=True)
    leases.grant(1, 600)
    for _ in range(5):
        leases.advance(299)
        assert leases.lessor.renew(1) == 600
        assert leases.checkpoints_after(1) == [(1, 599)]


def test_checkpoints_are_off_by_default(leases: Leases) -> None:
    """Unless checkpoints are enabled, none are ever due."""
    leases.grant(1, 1000)
    assert leases.checkpoints_after(400) == []
    assert leases.lessor.next_deadline() == 2000.0


def test_checkpoints_are_batched() -> None:
    """Each request holds a limited number of checkpoints."""
    leases = Leases(checkpoints=True)
    leases.grant_many(25, 1000)
    leases.advance(300)
    assert [len(leases.lessor.checkpoints(10)) for _ in range(4)] == [10, 10, 5, 0]


def test_renewal_waits_for_its_checkpoint() -> None:
    """A renewal waits until the lease's checkpoint has been reset to 0.

    Otherwise an older checkpoint, applied or in flight, would shorten the renewed lease
    on the next primary.
    """
    leases = Leases(checkpoints=True)
    leases.grant(1, 1000)
    assert not leases.lessor.must_checkpoint(1)
    (checkpoint,) = leases.checkpoints_after(300)
    assert leases.lessor.must_checkpoint(1)
    leases.checkpoint(checkpoint)
    assert leases.lessor.must_checkpoint(1)
    leases.checkpoint((1, 0))
    assert not leases.lessor.must_checkpoint(1)
    assert not leases.lessor.must_checkpoint(99)


@pytest.mark.parametrize("seed", range(20))
def test_leases_expire_on_time(seed: int) -> None:
    """Leases expire, but never early, despite random failures and leader changes."""
    random = Random(seed)
    leases = Leases(checkpoints=random.random() < 0.5)
    lessor = leases.lessor
    earliest_expiry: dict[int, float] = {}
    ttls: dict[int, int] = {}
    for next_id in range(1, 601):
        now = leases.clock.time
        action = random.random()
        if action < 0.25:
            ttl = random.choice((2, 5, 30, 400, 1000))
            leases.grant(next_id, ttl)
            ttls[next_id], earliest_expiry[next_id] = ttl, now + ttl
        elif action < 0.55 and ttls:
            lease_id = random.choice(list(ttls))
            if lessor.must_checkpoint(lease_id):
                leases.checkpoint((lease_id, 0))
            renewed = lessor.renew(lease_id)
            assert bool(renewed) == (now < earliest_expiry[lease_id])
            if renewed:
                earliest_expiry[lease_id] = max(
                    earliest_expiry[lease_id], now + ttls[lease_id]
                )
        elif action < 0.6:
            leases.checkpoint(*leases.checkpoints_after(0))
        elif action < 0.62:
            remaining = {lease: row[1] for lease, row in leases.rows().items()}
            lessor.promote(1.0)
            for lease_id, ttl in ttls.items():
                deadline = now + 1.0 + (remaining[lease_id] or ttl)
                assert deadline >= earliest_expiry[lease_id] - 1e-9
                earliest_expiry[lease_id] = deadline
        else:
            leases.advance(random.choice((0.1, 1.0, 5.0, 100.0)))
        expired = lessor.expired()
        assert len(set(expired)) == len(expired)
        for lease_id in expired:
            assert leases.clock.time >= earliest_expiry[lease_id]
            if random.random() < 0.5:
                leases.revoke(lease_id)
                del ttls[lease_id], earliest_expiry[lease_id]
            else:
                lessor.revoke_failed(lease_id)
    assert leases.checkpoints_after(10_000) == []
    drain(leases)
    assert leases.rows() == {}
