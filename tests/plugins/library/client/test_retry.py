"""Tests for the retry rules."""

from __future__ import annotations

from functools import partial
from random import Random

import pytest

from revstore import errors
from revstore.client import OutcomeUnknown
from revstore.errors import ApiError, Code
from revstore.interfaces.channel import NotSent
from revstore_library.client.balancer import Health
from revstore_library.client.retry import (
    RetryAction,
    backoff_s,
    decide_retry,
    final_error,
    health_after_call,
)
from revstore_library.store import methods
from revstore_library.store.methods import RetryPolicy
from tests.plugins.library.client.fakes import CONNECTION_LOST

NOT_SENT = NotSent("connection refused")
REPEATABLE, NON_REPEATABLE, FORWARDED, STREAM = RetryPolicy
RAISE, RETRY, RENEW_TOKEN = RetryAction
decide = partial(decide_retry, has_credentials=False, endpoint_count=3)


@pytest.mark.parametrize("policy", RetryPolicy)
def test_rules_for_every_policy(policy: RetryPolicy) -> None:
    """Unsent calls, token errors and rejections by a learner are all safe to retry."""
    assert decide(policy, NOT_SENT) is RETRY
    for error in (
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.USER_EMPTY,
    ):
        assert decide(policy, error, has_credentials=True) is RENEW_TOKEN
        assert decide(policy, error) is RAISE
    assert decide(policy, errors.PERMISSION_DENIED, has_credentials=True) is RAISE
    assert decide(policy, errors.NOT_SUPPORTED_FOR_LEARNER, endpoint_count=2) is RETRY
    assert decide(policy, errors.NOT_SUPPORTED_FOR_LEARNER, endpoint_count=1) is RAISE


@pytest.mark.parametrize("policy", [NON_REPEATABLE, FORWARDED])
def test_sent_writes_are_not_retried(policy: RetryPolicy) -> None:
    """A lost connection, a timeout or a leader change raises OutcomeUnknown."""
    for error in (
        CONNECTION_LOST,
        errors.TIMEOUT,
        errors.TIMEOUT_DUE_TO_LEADER_FAIL,
        errors.TIMEOUT_DUE_TO_CONNECTION_LOST,
        errors.LEADER_CHANGED,
        errors.STOPPED,
        errors.DEADLINE_EXCEEDED,
        ApiError(Code.INTERNAL, "handler failed"),
        ApiError(Code.CANCELLED, "context canceled"),
    ):
        assert decide(policy, error) is RAISE, error
        assert isinstance(final_error(policy, error), OutcomeUnknown), error


def test_reads_are_retried_only_on_unavailable() -> None:
    """Reads are retried after transient errors only."""
    for error in (
        CONNECTION_LOST,
        errors.TIMEOUT,
        errors.NO_LEADER,
        errors.LEADER_CHANGED,
    ):
        assert decide(REPEATABLE, error) is RETRY
    for error in (errors.COMPACTED, errors.PERMISSION_DENIED, errors.NO_SPACE):
        assert decide(REPEATABLE, error) is RAISE
        assert final_error(REPEATABLE, error) is error


def test_writes_that_were_not_proposed_are_retried() -> None:
    """A leaderless member never proposed the write, but may have forwarded it."""
    for error in (errors.NO_LEADER, errors.PROPOSAL_DROPPED):
        assert decide(NON_REPEATABLE, error) is RETRY
        assert not isinstance(final_error(NON_REPEATABLE, error), OutcomeUnknown)
        assert decide(FORWARDED, error) is RAISE
    assert isinstance(final_error(FORWARDED, errors.NO_LEADER), OutcomeUnknown)


def test_rejected_writes_have_a_known_outcome() -> None:
    """If the cluster rejected a write, the caller gets that error."""
    for error in (errors.LEASE_NOT_FOUND, errors.TOO_MANY_REQUESTS, errors.NO_SPACE):
        assert final_error(NON_REPEATABLE, error) is error
    assert final_error(NON_REPEATABLE, NOT_SENT) is NOT_SENT
    for policy in (NON_REPEATABLE, FORWARDED):
        assert final_error(policy, errors.UNHEALTHY) is errors.UNHEALTHY


def test_policies_match_etcd() -> None:
    """Reads and lease calls are repeatable; key and membership changes are not."""
    for method in (methods.RANGE, methods.READ_TXN, methods.GRANT, methods.REVOKE):
        assert method.policy is REPEATABLE
    for write in (methods.PUT, methods.DELETE, methods.TXN, methods.GRANT_ID):
        assert write.policy is NON_REPEATABLE
    assert methods.MEMBER_ADD.policy is FORWARDED


def test_streams_are_reopened() -> None:
    """A stream is reopened after any connection error."""
    for error in (CONNECTION_LOST, errors.NO_LEADER, ApiError(Code.INTERNAL, "reset")):
        assert decide(STREAM, error, endpoint_count=1) is RETRY


def test_health_after_call() -> None:
    """Unreachable endpoints are down, leaderless ones degraded, slow ones probed."""
    assert health_after_call(NOT_SENT) is Health.DOWN
    assert health_after_call(CONNECTION_LOST) is Health.DOWN
    assert health_after_call(errors.STOPPED) is Health.DOWN
    assert health_after_call(errors.NO_LEADER) is Health.DEGRADED
    assert health_after_call(errors.NOT_SUPPORTED_FOR_LEARNER) is Health.DEGRADED
    assert health_after_call(errors.TIMEOUT) is Health.HEALTHY
    assert health_after_call(errors.DEADLINE_EXCEEDED) is Health.HEALTHY
    assert health_after_call(errors.AUTHENTICATOR_FAILED) is Health.HEALTHY
    assert health_after_call(errors.COMPACTED) is None


def test_backoff() -> None:
    """With three endpoints, every other attempt is delayed; the delay is capped."""
    random = Random(3)
    delays = [backoff_s(attempt, 3, random) for attempt in range(1, 41)]
    assert delays[0::2] == [0.0] * 20
    waits = delays[1::2]
    assert 0.02 < waits[0] < 0.03
    assert all(wait <= 1.1 for wait in waits)
    assert waits[-1] >= 0.9


def test_fresh_preserves_type() -> None:
    """``fresh`` returns an equal error of the same subclass."""
    for error in (NOT_SENT, OutcomeUnknown(14, "gone")):
        assert type(error.fresh()) is type(error)
        assert error.fresh() == error
