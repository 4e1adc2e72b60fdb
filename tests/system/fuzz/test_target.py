"""The fuzz target's checks catch the bugs they are meant to catch."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from grpc import StatusCode

from revstore.proto import rpc_pb2 as rpc
from tests.system.fuzz.target import (
    MALFORMED,
    METHODS,
    Outcome,
    Rpc,
    Target,
    methods,
    start_target,
)

pytestmark = pytest.mark.slow

PUT = METHODS["Put"]
VALID = rpc.PutRequest(key=b"k").SerializeToString()
REJECTED = Outcome(StatusCode.INVALID_ARGUMENT, "etcdserver: key not found")


class LyingTarget(Target):
    """Applies every put but reports it as rejected."""

    def call(self, method: Rpc, raw: bytes, token: str = "") -> Outcome:
        outcome = super().call(method, raw, token)
        return REJECTED if method == PUT else outcome


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    with start_target(tmp_path_factory.mktemp("checks")) as target:
        yield target


def test_side_effect_of_a_rejected_request_is_detected(target: Target) -> None:
    """The target detects a rejected request that changed the state."""
    liar = LyingTarget(target.server)
    with pytest.raises(AssertionError, match="key not found"):
        liar.fuzz(PUT, VALID)
    liar.close()


@pytest.mark.parametrize(
    ("raw", "outcome"),
    [
        (VALID, Outcome(StatusCode.INTERNAL, "revstore: internal error")),
        (VALID, Outcome(StatusCode.UNKNOWN, "etcdserver: what")),
        (VALID, Outcome(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")),
        (VALID, Outcome(StatusCode.INVALID_ARGUMENT, "no idea")),
        (VALID, Outcome(StatusCode.INVALID_ARGUMENT, MALFORMED + "x")),
        (b"\xff", REJECTED),
        (b"\xff", Outcome(StatusCode.OK, "", [b""])),
        (VALID, Outcome(StatusCode.OK, "", [])),
    ],
)
def test_bad_outcomes_are_detected(
    target: Target, raw: bytes, outcome: Outcome
) -> None:
    """Vague codes, unhelpful messages and wrong reasons all fail the check."""
    with pytest.raises(AssertionError):
        target.check(PUT, raw, outcome)


def test_all_methods_are_covered() -> None:
    """Every single-request method is fuzzed."""
    assert len(methods()) == len(METHODS) == 42
