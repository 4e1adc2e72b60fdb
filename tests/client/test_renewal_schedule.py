"""Tests of the renewal schedule and the detection of lost leases."""

from __future__ import annotations

from revstore.client.renewal_schedule import LossReason, RenewalSchedule

LEASE = 7


def lease_schedule(ttl_s: float = 9.0) -> RenewalSchedule:
    """Return a schedule with one lease, granted at time 0."""
    schedule = RenewalSchedule()
    schedule.add(LEASE, ttl_s, 0.0)
    return schedule


def test_a_lease_is_renewed_after_a_third_of_its_time() -> None:
    """A lease is renewed a third of its time to live after the last acknowledged
    renewal was sent."""
    schedule = lease_schedule()
    assert schedule.take_due(2.99) == []
    assert schedule.take_due(3.0) == [LEASE]
    assert schedule.handle_response(LEASE, 9) is None
    assert schedule.take_due(5.99) == []
    assert schedule.take_due(6.0) == [LEASE]


def test_renewals_without_a_response_are_sent_again() -> None:
    """A renewal is repeated after a second, or earlier for a short lease."""
    schedule = lease_schedule()
    assert schedule.take_due(3.0) == [LEASE]
    assert schedule.take_due(3.5) == []
    assert schedule.take_due(4.0) == [LEASE]
    short_lease = lease_schedule(1.5)
    assert short_lease.take_due(0.5) == [LEASE]
    assert short_lease.take_due(1.0) == [LEASE]


def test_the_time_to_live_counts_from_the_request() -> None:
    """A slow response does not extend the lease, because its time to live starts when
    the renewal was sent."""
    schedule = lease_schedule()
    schedule.take_due(3.0)
    schedule.handle_response(LEASE, 9)
    assert schedule.alive_until(LEASE) == 12.0
    assert schedule.remove_expired(11.9) == []
    assert schedule.remove_expired(12.0) == [LEASE]
    assert len(schedule) == 0


def test_a_response_belongs_to_the_oldest_renewal() -> None:
    """If several renewals have no response, the next response extends the lease from
    the oldest one."""
    schedule = lease_schedule()
    schedule.take_due(3.0)
    schedule.take_due(4.0)
    schedule.handle_response(LEASE, 9)
    assert schedule.alive_until(LEASE) == 12.0
    schedule.handle_response(LEASE, 9)
    assert schedule.alive_until(LEASE) == 13.0


def test_a_lease_with_no_time_left_has_expired() -> None:
    """A response with a TTL of 0 means that the lease expired or was revoked."""
    schedule = lease_schedule()
    schedule.take_due(3.0)
    assert schedule.handle_response(LEASE, 0) is LossReason.EXPIRED
    assert schedule.handle_response(LEASE, 0) is None
    assert schedule.next_deadline() is None


def test_renewals_are_sent_again_after_a_disconnect() -> None:
    """After the stream broke, renewals without a response are due immediately and all
    others as scheduled."""
    schedule = lease_schedule()
    schedule.handle_stream_lost(1.0)
    assert schedule.take_due(2.9) == []
    assert schedule.take_due(3.0) == [LEASE]
    schedule.handle_stream_lost(3.2)
    assert schedule.take_due(3.2) == [LEASE]
    assert schedule.alive_until(LEASE) == 9.0


def test_late_responses_are_detected() -> None:
    """A response is overdue while there is still time to try another member."""
    schedule = lease_schedule()
    assert not schedule.is_response_overdue(8.0)
    schedule.take_due(3.0)
    assert not schedule.is_response_overdue(5.9)
    assert schedule.is_response_overdue(6.0)
    schedule.handle_stream_lost(6.0)
    assert not schedule.is_response_overdue(6.0)


def test_the_member_decides_the_time_to_live() -> None:
    """The time to live in a response replaces the old one."""
    schedule = lease_schedule(3.0)
    schedule.take_due(1.0)
    schedule.handle_response(LEASE, 30)
    assert schedule.alive_until(LEASE) == 31.0
    assert schedule.take_due(10.9) == []
    assert schedule.take_due(11.0) == [LEASE]


def test_next_deadline() -> None:
    """The next deadline is a renewal while connected, and otherwise the expiry of the
    lease."""
    schedule = lease_schedule()
    assert schedule.next_deadline() == 3.0
    assert schedule.next_deadline(connected=False) == 9.0
    schedule.remove(LEASE)
    assert schedule.next_deadline() is None
    assert schedule.alive_until(LEASE) == 0.0
