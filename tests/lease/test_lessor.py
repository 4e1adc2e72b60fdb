"""Lease expiry on the primary."""

from __future__ import annotations

from random import Random

import pytest

from revstore.state.lease import lessor as lessor_module
from revstore.state.lease.lessor import Lessor
from tests.lease.support import Leases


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
    raise AssertionError("expiry never comes to an end")


def test_remaining_time_is_rounded_down(leases: Leases) -> None:
    """A 100 s lease reports 99 s remaining right after the grant."""
    leases.grant(1, 100)
    leases.pass_time(0.001)
    assert leases.lessor.time_to_live(1) == (99, 100)
    leases.pass_time(99.5)
    assert leases.lessor.time_to_live(1) == (0, 100)
    leases.pass_time(50)
    assert leases.lessor.time_to_live(1) == (0, 100)
    assert leases.lessor.time_to_live(9) is None


def test_lease_expires_at_deadline(leases: Leases) -> None:
    """A lease never expires early, and is reported only once."""
    leases.grant(1, 10)
    assert leases.lessor.next_deadline() == 1010.0
    leases.pass_time(9.999)
    assert leases.lessor.expired() == []
    leases.pass_time(0.001)
    assert leases.lessor.expired() == [1]
    assert leases.lessor.expired() == []
    assert leases.lessor.next_deadline() is None


def test_renewal_resets_ttl(leases: Leases) -> None:
    """A renewed lease gets its full TTL again."""
    leases.grant(1, 10)
    leases.pass_time(9)
    assert leases.lessor.renew(1) == 10
    leases.pass_time(9)
    assert leases.lessor.expired() == []
    assert leases.lessor.next_deadline() == 1019.0
    leases.pass_time(1)
    assert leases.lessor.expired() == [1]


def test_dead_lease_cannot_be_renewed(leases: Leases) -> None:
    """Renewing an expired lease returns 0, even after a failed revocation.

    etcd 20615: success was reported for a lease that was being revoked.
    """
    assert leases.lessor.renew(1) == 0
    leases.grant(1, 10)
    leases.pass_time(10)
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
    leases.pass_time(10)
    assert leases.lessor.expired() == [1]
    leases.lessor.revoke_failed(1)
    leases.lessor.revoke_failed(1)
    assert leases.lessor.expired() == []
    leases.pass_time(3)
    assert leases.lessor.expired() == [1]
    leases.revoke(1)
    leases.lessor.revoke_failed(1)
    assert leases.lessor.next_deadline() is None


def test_concurrent_revocations_are_limited(leases: Leases) -> None:
    """At most 16 revocations are in flight; each completion frees a slot."""
    for lease_id in range(1, 41):
        leases.grant(lease_id, 10)
    leases.pass_time(10)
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
    for lease_id in range(1, 1202):
        leases.grant(lease_id, 10)
    leases.pass_time(10)
    counts = []
    while leases.rows():
        counts.append(len(drain(leases)))
        deadline = leases.lessor.next_deadline()
        if deadline is not None:
            assert deadline == pytest.approx(leases.clock.time + 0.5)
        leases.pass_time(0.5)
    assert counts == [500, 500, 201]


def test_renewing_does_not_fill_the_queue(leases: Leases) -> None:
    """Repeated renewals keep many leases alive in bounded memory."""
    for lease_id in range(1, 101):
        leases.grant(lease_id, 10)
    for _ in range(500):
        leases.pass_time(1)
        for lease_id in range(1, 101):
            assert leases.lessor.renew(lease_id) == 10
        assert leases.lessor.expired() == []
    assert len(leases.lessor._queue) == 100


def test_lease_churn_does_not_fill_queue(leases: Leases) -> None:
    """Revoked leases with distant deadlines are dropped; a reused ID is a new lease."""
    for _ in range(2000):
        leases.grant(1, 100_000)
        leases.revoke(1)
    assert len(leases.lessor._queue) < 100
    leases.grant(1, 10)
    leases.revoke(1)
    leases.grant(1, 20)
    leases.pass_time(15)
    assert leases.lessor.expired() == []
    leases.pass_time(5)
    assert leases.lessor.expired() == [1]


def test_only_primary_expires_leases(leases: Leases) -> None:
    """A demoted member stops revoking and renewing immediately (etcd 15247).

    It also drops its in-flight revocations.
    """
    leases.grant(1, 10)
    leases.grant(2, 10)
    leases.pass_time(10)
    assert leases.lessor.expired(1) == [1]
    leases.lessor.demote()
    assert leases.lessor.expired() == []
    assert leases.lessor.next_deadline() is None
    assert leases.lessor.renew(2) == 0
    assert leases.lessor.time_to_live(2) == (10, 10)
    leases.lessor.revoke_failed(1)
    leases.grant(3, 10)
    leases.pass_time(1000)
    assert leases.lessor.expired() == []


def test_new_primary_extends_leases(leases: Leases) -> None:
    """A leader change can extend a lease but never shortens it."""
    leases.grant(1, 10)
    leases.grant(2, 60)
    leases.pass_time(9)
    leases.lessor.promote(1.5)
    assert leases.lessor.time_to_live(1) == (11, 10)
    assert leases.lessor.renew(1) == 10
    assert leases.lessor.time_to_live(1) == (11, 10)
    leases.pass_time(11.4)
    assert leases.lessor.expired() == []
    leases.pass_time(0.2)
    assert leases.lessor.expired() == [1]
    leases.lessor.promote(1.5)
    assert leases.lessor.renew(1) == 10


def test_leases_are_reloaded(leases: Leases) -> None:
    """All leases are restored after a restart or snapshot install."""
    leases.grant(1, 10)
    leases.grant(2, 60)
    other = leases.open_lessor()
    assert other.leases() == [1, 2]
    assert not other.is_primary
    other.promote(0)
    assert other.leases() == [1, 2]
    leases.revoke(1)
    other.reload()
    assert not other.is_primary
    assert other.leases() == [2]


def test_leases_are_listed_by_expiry(leases: Leases) -> None:
    """The lease that expires first is listed first."""
    leases.grant(1, 30)
    leases.grant(2, 10)
    leases.grant(3, 20)
    leases.pass_time(5)
    leases.lessor.renew(2)
    assert leases.lessor.leases() == [2, 3, 1]
    leases.pass_time(9)
    leases.lessor.renew(2)
    assert leases.lessor.leases() == [3, 2, 1]


@pytest.mark.parametrize(("count", "spread"), [(998, False), (1500, True)])
def test_mass_expiry_is_staggered(leases: Leases, count: int, spread: bool) -> None:
    """A new primary spreads a burst of expiries to 750 per second, only by delaying."""
    for lease_id in range(1, count + 1):
        leases.grant(lease_id, 10)
    leases.grant(count + 1, 100)
    leases.lessor.promote(1)
    deadlines = sorted(lease.deadline for lease in leases.lessor._leases.values())
    assert deadlines[0] == 1011.0
    assert deadlines[-1] == 1101.0
    piled = deadlines[:-1]
    if not spread:
        assert set(piled) == {1011.0}
        return
    for start in range(0, count - 751, 50):
        assert piled[start + 750] - piled[start] == pytest.approx(1.0)


def test_ids_are_positive_and_unused(leases: Leases) -> None:
    """Generated IDs fit in 63 bits, and are nonzero and unused."""

    responses = [0, 7, 8]

    class Scripted(Random):
        def getrandbits(self, bits: int, /) -> int:
            assert bits == 63
            return responses.pop(0)

    leases.grant(7, 10)
    lessor = Lessor(leases.store, leases.clock, random=Scripted())
    assert lessor.make_id() == 8


def test_work_per_call_is_bounded(
    leases: Leases, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Stale deadlines are handled in batches; the next deadline signals more work."""
    monkeypatch.setattr(lessor_module, "EXAMINED_MAX", 10)
    for lease_id in range(1, 26):
        leases.grant(lease_id, 10)
    leases.pass_time(5)
    for lease_id in range(1, 25):
        leases.lessor.renew(lease_id)
    leases.pass_time(5)
    expired = []
    for _ in range(2):
        expired += leases.lessor.expired()
        deadline = leases.lessor.next_deadline()
        assert deadline is not None
        assert deadline <= leases.clock.time
    expired += leases.lessor.expired()
    assert expired == [25]


# Checkpoints.


def test_long_leases_are_checkpointed(checkpointed: Leases) -> None:
    """Long leases save their remaining TTL, rounded up, every five minutes.

    Short leases are never checkpointed.
    """
    leases = checkpointed
    leases.grant(1, 1000)
    leases.grant(2, 300)
    assert leases.lessor.checkpoints() == []
    assert leases.lessor.next_deadline() == 1300.0
    leases.pass_time(300.25)
    (expired,) = leases.lessor.checkpoints()
    assert (expired.ID, expired.remaining_TTL) == (1, 700)
    assert leases.lessor.checkpoints() == []
    leases.pass_time(300)
    (expired,) = leases.lessor.checkpoints()
    assert (expired.ID, expired.remaining_TTL) == (1, 400)


def test_checkpoints_resume_after_renewal(checkpointed: Leases) -> None:
    """A lease that was nearly over and is renewed is checkpointed again later."""
    leases = checkpointed
    leases.grant(1, 600)
    for _ in range(5):
        leases.pass_time(299)
        assert leases.lessor.renew(1) == 600
        leases.pass_time(1)
        (expired,) = leases.lessor.checkpoints()
        assert expired.remaining_TTL == 599


def test_checkpoints_are_off_by_default(leases: Leases) -> None:
    """Without the option nothing is ever due."""
    leases.grant(1, 1000)
    leases.pass_time(400)
    assert leases.lessor.checkpoints() == []
    assert leases.lessor.next_deadline() == 2000.0


def test_checkpoints_are_batched(checkpointed: Leases) -> None:
    """Each request holds a limited number of checkpoints."""
    leases = checkpointed
    for lease_id in range(1, 26):
        leases.grant(lease_id, 1000)
    leases.pass_time(300)
    assert [len(leases.lessor.checkpoints(10)) for _ in range(4)] == [10, 10, 5, 0]


def test_renewal_waits_for_its_checkpoint(checkpointed: Leases) -> None:
    """A renewal waits until a checkpoint of 0 is applied.

    Otherwise an older checkpoint, applied or in flight, would shorten the renewed lease
    on the next primary.
    """
    leases = checkpointed
    leases.grant(1, 1000)
    assert not leases.lessor.must_checkpoint(1)
    leases.pass_time(300)
    (expired,) = leases.lessor.checkpoints()
    assert leases.lessor.must_checkpoint(1)
    leases.checkpoint((1, expired.remaining_TTL))
    assert leases.lessor.must_checkpoint(1)
    leases.checkpoint((1, 0))
    assert not leases.lessor.must_checkpoint(1)
    assert not leases.lessor.must_checkpoint(99)


# Randomized test.


@pytest.mark.parametrize("seed", range(20))
def test_leases_expire_on_time(seed: int) -> None:
    """A lease expires soon after a full TTL since its last renewal or promotion.

    It never expires earlier, under random grants, renewals, failures and leader
    changes.
    """
    random = Random(seed)
    leases = Leases(checkpoints=random.random() < 0.5)
    lessor = leases.lessor
    lessor.promote(0)
    earliest: dict[int, float] = {}
    ttls: dict[int, int] = {}
    out: set[int] = set()
    next_id = 1
    note = f"replay: pytest -n 0 tests/lease/test_lessor.py -k 'on_time and {seed}'"
    for _ in range(600):
        now = leases.clock.time
        action = random.random()
        if action < 0.25:
            ttl = random.choice((2, 5, 30, 400, 1000))
            leases.grant(next_id, ttl)
            ttls[next_id], earliest[next_id] = ttl, now + ttl
            next_id += 1
        elif action < 0.55 and ttls:
            lease_id = random.choice(list(ttls))
            if lessor.must_checkpoint(lease_id):
                leases.checkpoint((lease_id, 0))
            if lessor.renew(lease_id):
                assert now < earliest[lease_id], note
                assert lease_id not in out, note
                earliest[lease_id] = max(earliest[lease_id], now + ttls[lease_id])
            else:
                assert now >= earliest[lease_id], note
        elif action < 0.6:
            for checkpoint in lessor.checkpoints():
                leases.checkpoint((checkpoint.ID, checkpoint.remaining_TTL))
        elif action < 0.62:
            remaining = {lease: rest for lease, (_, rest) in leases.rows().items()}
            lessor.promote(1.0)
            out.clear()
            for lease_id, ttl in ttls.items():
                again = now + 1.0 + (remaining[lease_id] or ttl)
                assert again >= earliest[lease_id] - 1e-9, note
                earliest[lease_id] = again
        else:
            leases.pass_time(random.choice((0.1, 1.0, 5.0, 100.0)))
        for lease_id in lessor.expired():
            assert leases.clock.time >= earliest[lease_id], note
            assert lease_id not in out, note
            out.add(lease_id)
        for lease_id in list(out):
            if random.random() < 0.5:
                leases.revoke(lease_id)
                del ttls[lease_id], earliest[lease_id]
            else:
                lessor.revoke_failed(lease_id)
            out.remove(lease_id)
    leases.pass_time(10_000)
    for _ in range(2000):
        for lease_id in lessor.expired():
            leases.revoke(lease_id)
        leases.pass_time(1)
    assert leases.rows() == {}, note
    leases.store.close()
