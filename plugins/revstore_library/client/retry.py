"""Rules for retrying failed calls.

Invariants:

1. Decisions depend only on the method's policy and the error, as in etcd's
   clientv3/retry.go.
2. A call that was never sent can always be retried.
3. Reads are retried on UNAVAILABLE. Writes are retried only if the error guarantees
   that no member executed them.
4. Any call can be retried after a token error, because members check the token before
   executing the request.
"""

from __future__ import annotations

from enum import StrEnum
from random import Random

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.errors import OutcomeUnknown as OutcomeUnknown
from revstore.interfaces.channel import NotSent
from revstore_library.client.balancer import Health
from revstore_library.store.methods import RetryPolicy

BACKOFF_MIN_S = 0.025
BACKOFF_MAX_S = 1.0
BACKOFF_JITTER = 0.1

NOT_EXECUTED = frozenset({errors.NO_LEADER, errors.PROPOSAL_DROPPED})
"""Errors that guarantee a write was not executed."""
TOKEN_ERRORS = (errors.INVALID_AUTH_TOKEN, errors.AUTH_OLD_REVISION, errors.USER_EMPTY)
OUTCOME_UNKNOWN = frozenset(
    {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL}
)
"""Status codes that leave it unclear whether the request was executed."""


class RetryAction(StrEnum):
    RAISE = "raise"
    RETRY = "retry"
    RENEW_TOKEN = "renew token"


def decide_retry(
    policy: RetryPolicy, error: ApiError, has_credentials: bool, endpoint_count: int
) -> RetryAction:
    """Decide how to handle a failed call or a broken stream."""
    if isinstance(error, NotSent):
        return RetryAction.RETRY
    if has_credentials and error in TOKEN_ERRORS:
        return RetryAction.RENEW_TOKEN
    if error.message == errors.NOT_SUPPORTED_FOR_LEARNER.message:
        # This endpoint is a learner, but another one may be a voter.
        can_retry = endpoint_count > 1
    elif policy is RetryPolicy.STREAM:
        can_retry = error.code in OUTCOME_UNKNOWN
    elif policy is RetryPolicy.REPEATABLE:
        can_retry = error.code == Code.UNAVAILABLE or error == errors.PROPOSAL_DROPPED
    else:
        can_retry = policy is RetryPolicy.NON_REPEATABLE and error in NOT_EXECUTED
    return RetryAction.RETRY if can_retry else RetryAction.RAISE


def final_error(policy: RetryPolicy, error: ApiError) -> ApiError:
    """Return the error to raise for a call that is not retried."""
    if policy is RetryPolicy.REPEATABLE or isinstance(error, NotSent | OutcomeUnknown):
        return error
    if error.code not in OUTCOME_UNKNOWN:
        return error
    if policy is RetryPolicy.NON_REPEATABLE and error in NOT_EXECUTED:
        return error
    if error == errors.UNHEALTHY:
        return error  # The leader checks this before it proposes a membership change.
    return OutcomeUnknown(error.code, error.message)


def health_after_call(error: ApiError) -> Health | None:
    """Return the endpoint health implied by an error, or None if it implies nothing.

    HEALTHY means that the endpoint is still usable but should be probed.
    """
    if isinstance(error, NotSent):
        return Health.DOWN
    if _is_degraded(error):
        return Health.DEGRADED
    if error.code == Code.DEADLINE_EXCEEDED or error == errors.AUTHENTICATOR_FAILED:
        return Health.HEALTHY
    if error.code != Code.UNAVAILABLE:
        return None
    # Either the member itself returned the error, or the connection is broken.
    from_member = error.message.startswith("etcdserver: ") and error != errors.STOPPED
    return Health.HEALTHY if from_member else Health.DOWN


def health_after_probe(error: ApiError) -> Health:
    """Return the health of an endpoint whose probe failed."""
    if isinstance(error, NotSent) or error == errors.STOPPED:
        return Health.DOWN
    if _is_degraded(error):
        return Health.DEGRADED
    if error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
        return Health.DOWN
    # Any other error, such as UNIMPLEMENTED, came from a running member.
    return Health.HEALTHY


def _is_degraded(error: ApiError) -> bool:
    learner = errors.NOT_SUPPORTED_FOR_LEARNER.message
    return error == errors.NO_LEADER or error.message == learner


def backoff_s(attempts: int, endpoint_count: int, random: Random) -> float:
    """Return the retry delay; we wait only after trying a majority of endpoints."""
    quorum = endpoint_count // 2 + 1
    rounds, remainder = divmod(attempts, quorum)
    if remainder:
        return 0.0
    backoff: float = min(BACKOFF_MIN_S * 2 ** min(rounds - 1, 30), BACKOFF_MAX_S)
    return backoff * random.uniform(1 - BACKOFF_JITTER, 1 + BACKOFF_JITTER)
