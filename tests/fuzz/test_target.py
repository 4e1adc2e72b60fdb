"""The fuzz target's checks catch the bugs they are meant to catch."""

from __future__ import annotations

from collections.abc import Iterator

import grpc
import pytest

from revstore.proto import rpc_pb2 as rpc
from tests.fuzz.target import Outcome, Rpc, Target, methods, start_target

pytestmark = pytest.mark.slow

PUT = next(method for method in methods("KV") if method.path.endswith("/Put"))
VALID = rpc.PutRequest(key=b"k").SerializeToString()
REJECTED = Outcome(grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key not found")


class Liar(Target):
    """Applies every put but reports it as rejected."""

    def call(self, path: str, raw: bytes, token: str = "") -> Outcome:
        """Make one call."""
        outcome = super().call(path, raw, token)
        return REJECTED if path == PUT.path else outcome


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    """A server for the tests of this module."""
    with start_target(tmp_path_factory.mktemp("checks")) as target:
        yield target


def test_side_effect_of_a_rejected_request_is_detected(target: Target) -> None:
    """A request that fails but changes the state fails the check."""
    liar = Liar(target.server, target.data_dir)
    with pytest.raises(AssertionError, match="key not found"):
        liar.fuzz(PUT, VALID)
    liar.close()


@pytest.mark.parametrize(
    ("raw", "outcome"),
    [
        (VALID, Outcome(grpc.StatusCode.INTERNAL, "revstore: internal error")),
        (VALID, Outcome(grpc.StatusCode.UNKNOWN, "etcdserver: what")),
        (VALID, Outcome(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")),
        (VALID, Outcome(grpc.StatusCode.INVALID_ARGUMENT, "no idea")),
        (
            VALID,
            Outcome(grpc.StatusCode.INVALID_ARGUMENT, "revstore: malformed request: x"),
        ),
        (
            b"\xff",
            Outcome(grpc.StatusCode.INVALID_ARGUMENT, "etcdserver: key not found"),
        ),
        (b"\xff", Outcome(grpc.StatusCode.OK, "", [b""])),
        (VALID, Outcome(grpc.StatusCode.OK, "", [])),
    ],
)
def test_bad_outcomes_are_detected(
    target: Target, raw: bytes, outcome: Outcome
) -> None:
    """Vague codes, unhelpful messages and wrong reasons all fail the check."""
    with pytest.raises(AssertionError):
        target.check(PUT, raw, outcome)


def test_all_methods_are_known() -> None:
    """Every single-request method is fuzzed."""
    rpcs: list[Rpc] = methods()
    assert len(rpcs) == len({method.path for method in rpcs}) == 42
