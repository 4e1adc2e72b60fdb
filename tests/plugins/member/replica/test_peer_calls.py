"""Every peer call gets exactly one result, even if the network fails."""

from __future__ import annotations

from collections import deque
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore import errors
from revstore.errors import ApiError, InvariantViolation
from revstore_member.replica.peers import calls
from revstore_member.replica.peers.calls import NOT_SENT, PeerCalls
from revstore_member.state.requests import OnResponse
from tests.support.clock import ManualClock


class FakeNetwork:
    """A caller (member 1) and a callee (member 2), with manual delivery."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.up = True
        self.in_flight: deque[tuple[int, bytes]] = deque()
        self.caller = PeerCalls(self.clock, self.send, seed=1 << 40)
        self.callee = PeerCalls(self.clock, self.send, seed=2 << 40)
        self.deferred: list[OnResponse] = []
        self.callee.serve("echo", echo)
        self.callee.serve("later", lambda _, __, respond: self.deferred.append(respond))

    def send(self, to: int, payload: bytes) -> bool:
        if self.up:
            self.in_flight.append((to, payload))
        return self.up

    def call(self, name: str = "echo", body: bytes = b"") -> list[Any]:
        """Start a call and return a list that will receive its result."""
        results: list[Any] = []
        self.last_id = self.caller.call(2, name, body, 1.0, results.append)
        return results

    def deliver_next(self) -> None:
        to, payload = self.in_flight.popleft()
        receiver, sender = (self.caller, 2) if to == 1 else (self.callee, 1)
        receiver.receive(sender, payload)

    def deliver(self) -> None:
        while self.in_flight:
            self.deliver_next()

    def advance(self, seconds: float) -> None:
        self.clock.time += seconds
        self.caller.expire(self.clock.time)


def echo(sender: int, body: bytes, respond: OnResponse) -> None:
    respond(b"%d:" % sender + body)


@pytest.fixture
def network() -> FakeNetwork:
    return FakeNetwork()


def test_round_trip(network: FakeNetwork) -> None:
    """The handler gets the body and the caller's ID."""
    results = network.call(body=b"\x00body\xff")
    assert results == []
    network.deliver()
    assert results == [b"1:\x00body\xff"]
    assert len(network.caller) == 0


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        (b"first", b"first"),
        (errors.LEARNER_NOT_READY, errors.LEARNER_NOT_READY),
        (ApiError(4711, "odd"), ApiError(errors.Code.UNKNOWN, "odd")),
    ],
)
def test_deferred_response(network: FakeNetwork, sent: Any, received: Any) -> None:
    """The first response or error is delivered; invalid codes become UNKNOWN."""
    results = network.call("later")
    network.deliver()
    assert results == []
    network.deferred[0](sent)
    network.deferred[0](b"second")
    network.deliver()
    assert results == [received]


def test_timeout(network: FakeNetwork) -> None:
    """Calls time out at their deadline, and late responses are ignored."""
    first, second = network.call(), network.call()
    network.advance(0.9)
    assert first == second == []
    network.advance(0.1)
    network.deliver()
    assert first == second == [errors.TIMEOUT]


def test_unreachable_member(network: FakeNetwork) -> None:
    """If the transport rejects a request, the call fails immediately."""
    network.up = False
    assert network.call() == [NOT_SENT]
    assert len(network.caller) == 0


def test_only_callee_can_respond(network: FakeNetwork) -> None:
    """Responses from other members and duplicate responses are ignored."""
    results = network.call()
    for sender, body in ((3, b"forged"), (2, b"real"), (2, b"duplicate")):
        network.caller.receive(sender, b"\x00\x02" + network.last_id.to_bytes(8) + body)
    assert results == [b"real"]


def test_completing_a_call_early(network: FakeNetwork) -> None:
    """Neither the response nor the timeout produces a second result."""
    results = network.call()
    network.caller.complete(network.last_id, errors.STOPPED)
    network.deliver()
    network.advance(5)
    assert results == [errors.STOPPED]


def test_missing_or_failing_handler(network: FakeNetwork) -> None:
    """An unknown call fails with UNIMPLEMENTED, and a handler error with INTERNAL."""
    network.callee.serve("fail", Mock(side_effect=ValueError("odd")))
    unknown, failed = network.call("new"), network.call("fail")
    network.deliver()
    assert unknown[0].code == errors.Code.UNIMPLEMENTED
    assert failed[0].code == errors.Code.INTERNAL


def test_fail_all(network: FakeNetwork) -> None:
    """Both pending and future calls get the error."""
    results = network.call()
    network.caller.fail_all(errors.STOPPED)
    network.deliver()
    assert results == network.call() == [errors.STOPPED]


def test_call_limits(network: FakeNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller and the callee each enforce their own limit."""
    monkeypatch.setattr(calls, "INCOMING_CALLS_MAX", 2)
    monkeypatch.setattr(calls, "OUTGOING_CALLS_MAX", 4)
    results = [network.call("later") for _ in range(5)]
    assert results[4] == [errors.TOO_MANY_REQUESTS]
    network.deliver()
    assert len(network.deferred) == 2
    assert results[2] == results[3] == [errors.TOO_MANY_REQUESTS]
    network.deferred[0](b"")
    admitted = network.call("later")
    network.deliver()
    assert len(network.deferred) == 3
    assert admitted == []


def test_duplicate_request(network: FakeNetwork) -> None:
    """A duplicate of a request in progress is ignored."""
    network.call("later")
    network.in_flight *= 2
    network.deliver()
    assert len(network.deferred) == 1


def test_invalid_names(network: FakeNetwork) -> None:
    """Names must be unique, non-empty, ASCII and short."""
    for name in ("echo", "", "\u00e9", "x" * 256):
        with pytest.raises(InvariantViolation, match="call name"):
            network.callee.serve(name, echo)


@given(st.binary(max_size=40))
def test_invalid_payloads(data: bytes) -> None:
    """Random bytes neither raise nor affect other calls."""
    network = FakeNetwork()
    results = network.call(body=b"intact")
    for prefix in (b"", b"\x00", b"\x00\x01", b"\x00\x03"):
        network.caller.receive(2, prefix + data)
        network.callee.receive(1, prefix + data)
    network.deliver()
    assert results == [b"1:intact"]


@pytest.mark.slow
@given(st.data())
def test_exactly_one_result(data: st.DataObject) -> None:
    """Each call gets one result despite lost, reordered and late messages."""
    network = FakeNetwork()
    started = {}
    for step in range(data.draw(st.integers(1, 25))):
        action = data.draw(st.sampled_from(("call", "deliver", "lose", "wait")))
        if action == "call":
            started[step] = network.call(body=b"%d" % step)
        elif action == "wait":
            network.advance(0.4)
        elif network.in_flight:
            network.in_flight.rotate(data.draw(st.integers(0, len(network.in_flight))))
            if action == "deliver":
                network.deliver_next()
            else:
                network.in_flight.popleft()
    network.advance(1)
    network.deliver()
    for step, results in started.items():
        assert results in ([b"1:%d" % step], [errors.TIMEOUT])
