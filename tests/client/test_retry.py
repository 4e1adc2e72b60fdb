"""Tests of the retry decisions."""

from __future__ import annotations

from random import Random

import pytest

from revstore import errors
from revstore.client.balancer import Health
from revstore.client.retry import (
    OutcomeUnknown,
    RetryAction,
    backoff_s,
    decide_retry,
    decide_stream_retry,
    final_error,
    health_after_call,
)
from revstore.errors import ApiError, Code
from revstore.interfaces.channel import NotSent
from revstore.library.methods import (
    DELETE,
    GRANT,
    GRANT_ID,
    MEMBER_ADD,
    PUT,
    RANGE,
    READ_TXN,
    REVOKE,
    TXN,
    RetryPolicy,
)

LOST = ApiError(Code.UNAVAILABLE, "connection lost")
NOT_SENT = NotSent("nothing answers")
ALL = list(RetryPolicy)


def decide(
    policy: RetryPolicy, error: ApiError, *, has_credentials: bool = False
) -> RetryAction:
    """Return the decision for a client with three endpoints."""
    return decide_retry(
        policy, error, has_credentials=has_credentials, endpoint_count=3
    )


@pytest.mark.parametrize("policy", ALL)
def test_unsent_calls_are_always_retried(policy: RetryPolicy) -> None:
    """A call that was never sent is retried, whatever its policy."""
    assert decide(policy, NOT_SENT) is RetryAction.RETRY


def test_sent_writes_are_not_retried() -> None:
    """After a lost connection, a timeout or a leader change, a write raises
    OutcomeUnknown."""
    for error in (
        LOST,
        errors.TIMEOUT,
        errors.TIMEOUT_DUE_TO_LEADER_FAIL,
        errors.TIMEOUT_DUE_TO_CONNECTION_LOST,
        errors.LEADER_CHANGED,
        errors.STOPPED,
        errors.DEADLINE_EXCEEDED,
        ApiError(Code.INTERNAL, "handler failed"),
        ApiError(Code.CANCELLED, "context canceled"),
    ):
        for policy in (RetryPolicy.NON_REPEATABLE, RetryPolicy.FORWARDED):
            assert decide(policy, error) is RetryAction.RAISE, (policy, error)
            assert isinstance(final_error(policy, error), OutcomeUnknown), (
                policy,
                error,
            )


def test_reads_are_retried_only_on_unavailable() -> None:
    """Reads are retried after a lost connection or without a leader, but not after
    other errors."""
    for error in (LOST, errors.TIMEOUT, errors.NO_LEADER, errors.LEADER_CHANGED):
        assert decide(RetryPolicy.REPEATABLE, error) is RetryAction.RETRY
    for error in (errors.COMPACTED, errors.PERMISSION_DENIED, errors.NO_SPACE):
        assert decide(RetryPolicy.REPEATABLE, error) is RetryAction.RAISE
        assert final_error(RetryPolicy.REPEATABLE, error) is error


def test_writes_that_were_not_proposed_are_retried() -> None:
    """A member without a leader has not proposed the write.

    Forwarded writes are not retried, since they may have reached a leader.
    """
    for error in (errors.NO_LEADER, errors.PROPOSAL_DROPPED):
        assert decide(RetryPolicy.NON_REPEATABLE, error) is RetryAction.RETRY
        assert not isinstance(
            final_error(RetryPolicy.NON_REPEATABLE, error), OutcomeUnknown
        )
        assert decide(RetryPolicy.FORWARDED, error) is RetryAction.RAISE
    assert isinstance(
        final_error(RetryPolicy.FORWARDED, errors.NO_LEADER), OutcomeUnknown
    )


@pytest.mark.parametrize("policy", ALL)
def test_rejected_tokens_are_renewed(policy: RetryPolicy) -> None:
    """With credentials even a write is retried, since the token is checked before the
    write is executed."""
    for error in (
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.USER_EMPTY,
    ):
        assert decide(policy, error, has_credentials=True) is RetryAction.RENEW_TOKEN
        assert decide(policy, error, has_credentials=False) is RetryAction.RAISE


@pytest.mark.parametrize("policy", ALL)
def test_calls_that_a_learner_rejects_are_retried(policy: RetryPolicy) -> None:
    """A call is retried at another endpoint if there is one."""
    error = errors.NOT_SUPPORTED_FOR_LEARNER
    assert (
        decide_retry(policy, error, has_credentials=False, endpoint_count=2)
        is RetryAction.RETRY
    )
    assert (
        decide_retry(policy, error, has_credentials=False, endpoint_count=1)
        is RetryAction.RAISE
    )


def test_rejected_writes_have_a_known_outcome() -> None:
    """If the cluster rejected a write, the caller gets that error."""
    for error in (errors.LEASE_NOT_FOUND, errors.TOO_MANY_REQUESTS, errors.NO_SPACE):
        assert final_error(RetryPolicy.NON_REPEATABLE, error) is error
    assert final_error(RetryPolicy.NON_REPEATABLE, NOT_SENT) is NOT_SENT


def test_methods_have_the_policies_of_etcd() -> None:
    """Reads and lease calls are repeatable; changes of keys and members are not."""
    policies = [method.policy for method in (RANGE, READ_TXN, GRANT, REVOKE)]
    assert policies == [RetryPolicy.REPEATABLE] * 4
    policies = [method.policy for method in (PUT, DELETE, TXN, GRANT_ID)]
    assert policies == [RetryPolicy.NON_REPEATABLE] * 4
    assert MEMBER_ADD.policy is RetryPolicy.FORWARDED


def test_streams_are_reopened_after_connection_errors() -> None:
    """A stream is reopened after any connection error, but not if it was rejected."""
    for error in (LOST, NOT_SENT, errors.NO_LEADER, ApiError(Code.INTERNAL, "reset")):
        action = decide_stream_retry(error, has_credentials=False, endpoint_count=1)
        assert action is RetryAction.RETRY
    action = decide_stream_retry(
        errors.PERMISSION_DENIED, has_credentials=True, endpoint_count=3
    )
    assert action is RetryAction.RAISE
    action = decide_stream_retry(
        errors.INVALID_AUTH_TOKEN, has_credentials=True, endpoint_count=3
    )
    assert action is RetryAction.RENEW_TOKEN
    learner = errors.NOT_SUPPORTED_FOR_LEARNER
    assert (
        decide_stream_retry(learner, has_credentials=False, endpoint_count=3)
        is RetryAction.RETRY
    )
    assert (
        decide_stream_retry(learner, has_credentials=False, endpoint_count=1)
        is RetryAction.RAISE
    )


def test_errors_determine_the_health_of_the_endpoint() -> None:
    """No connection means down, no leader means degraded; a timeout causes a probe."""
    assert health_after_call(NOT_SENT) is Health.DOWN
    assert health_after_call(LOST) is Health.DOWN
    assert health_after_call(errors.STOPPED) is Health.DOWN
    assert health_after_call(errors.NO_LEADER) is Health.DEGRADED
    assert health_after_call(errors.NOT_SUPPORTED_FOR_LEARNER) is Health.DEGRADED
    assert health_after_call(errors.TIMEOUT) is Health.HEALTHY
    assert health_after_call(errors.DEADLINE_EXCEEDED) is Health.HEALTHY
    assert health_after_call(errors.COMPACTED) is None


def test_back_off_starts_after_a_quorum_was_tried() -> None:
    """With three endpoints every second attempt is delayed, with growing delays up to a
    maximum."""
    random = Random(3)
    pauses = [backoff_s(attempt, 3, random) for attempt in range(1, 41)]
    assert pauses[0::2] == [0.0] * 20
    waits = pauses[1::2]
    assert 0.02 < waits[0] < 0.03
    assert all(wait <= 1.1 for wait in waits)
    assert waits[-1] >= 0.9


def test_copies_of_errors_keep_their_type() -> None:
    """``fresh`` returns an equal error of the same type, so that no traceback is
    shared."""
    for error in (NOT_SENT, OutcomeUnknown(14, "gone")):
        assert type(error.fresh()) is type(error)
        assert error.fresh() == error
