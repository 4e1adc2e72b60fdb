"""Tests for the lease renewal schedule."""

from __future__ import annotations

from revstore_library.client.renewal_schedule import RenewalSchedule

LEASE = 7


def lease_schedule(ttl_s: float = 9.0) -> RenewalSchedule:
    """Return a schedule with one lease, granted at time 0."""
    schedule = RenewalSchedule()
    schedule.add(LEASE, ttl_s, 0.0)
    return schedule


def test_renews_after_a_third_of_the_ttl() -> None:
    """Renewal and expiry are both measured from when the last renewal was sent."""
    schedule = lease_schedule()
    assert schedule.take_due(2.99) == []
    assert schedule.take_due(3.0) == [LEASE]
    schedule.handle_response(LEASE, 9)
    assert schedule.take_due(5.99) == []
    assert schedule.take_due(6.0) == [LEASE]
    assert schedule.expired(11.9) == []
    assert schedule.expired(12.0) == [LEASE]


def test_unacknowledged_renewals_are_resent() -> None:
    """A renewal is resent after a second, or sooner for a short lease."""
    schedule = lease_schedule()
    assert schedule.take_due(3.0) == [LEASE]
    assert schedule.take_due(3.5) == []
    assert schedule.take_due(4.0) == [LEASE]
    short_lease = lease_schedule(1.5)
    assert short_lease.take_due(0.5) == [LEASE]
    assert short_lease.take_due(1.0) == [LEASE]


def test_responses_match_renewals_in_order() -> None:
    """Each response extends the lease from when the oldest pending renewal was sent."""
    schedule = lease_schedule()
    schedule.take_due(3.0)
    schedule.take_due(4.0)
    for expiry in (12.0, 13.0):
        schedule.handle_response(LEASE, 9)
        assert schedule.next_deadline(connected=False) == expiry


def test_disconnect() -> None:
    """Outstanding renewals become due immediately; the others stay on schedule."""
    schedule = lease_schedule()
    schedule.handle_disconnect(1.0)
    assert schedule.take_due(2.9) == []
    assert schedule.take_due(3.0) == [LEASE]
    schedule.handle_disconnect(3.2)
    assert schedule.take_due(3.2) == [LEASE]
    assert schedule.next_deadline(connected=False) == 9.0


def test_overdue_response() -> None:
    """A response is considered overdue early enough to try another member."""
    schedule = lease_schedule()
    assert not schedule.is_response_overdue(8.0)
    schedule.take_due(3.0)
    assert not schedule.is_response_overdue(5.9)
    assert schedule.is_response_overdue(6.0)
    schedule.handle_disconnect(6.0)
    assert not schedule.is_response_overdue(6.0)


def test_server_can_change_the_ttl() -> None:
    """The TTL in a response replaces the old one."""
    schedule = lease_schedule(3.0)
    schedule.take_due(1.0)
    schedule.handle_response(LEASE, 30)
    assert schedule.next_deadline(connected=False) == 31.0
    assert schedule.take_due(10.9) == []
    assert schedule.take_due(11.0) == [LEASE]


def test_next_deadline() -> None:
    """The next deadline is a renewal while connected, and the expiry otherwise."""
    schedule = lease_schedule()
    assert schedule.next_deadline() == 3.0
    assert schedule.next_deadline(connected=False) == 9.0
    schedule.remove(LEASE)
    schedule.handle_response(LEASE, 9)  # A late response must not revive the lease.
    assert schedule.next_deadline() is None
