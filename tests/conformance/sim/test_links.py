"""The simulated links inject only the faults that the contract allows."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from revstore.errors import TransportError
from revstore.interfaces.consensus import Message, MessageType
from revstore.interfaces.peers import Lane
from revstore_member.replica.peers.codec import encode_message
from revstore_member.replica.peers.peering import CALL
from revstore_sim import framings
from revstore_sim.framings import TcpFraming
from revstore_sim.links import open_link
from revstore_sim.network import Network
from revstore_sim.profile import CALM, HARSH, Profile
from revstore_sim.world import Violation, World

HEARTBEAT = encode_message(Message(MessageType.HEARTBEAT, to=2, sender=1, term=3))
PROPOSAL = encode_message(Message(MessageType.PROP, to=2, sender=1))


class Harness:
    """A link from member 1 to member 2, which records what it receives."""

    def __init__(self, framing: str, profile: Profile = CALM, seed: int = 1) -> None:
        self.world = World(seed, replace(profile, framings=(framing,)))
        self.network = Network(self.world)
        self.received: list[tuple[Lane, bytes]] = []
        self.on_broken = Mock()
        self.link = open_link(self.network, (1, 2), self.on_broken)
        self.restart_receiver()

    def restart_receiver(self, accepts: bool = True) -> None:
        self.network.receivers[2] = Mock(
            post=lambda action: action(),
            admit=lambda sender, connection: accepts,
            on_payload=lambda sender, lane, data: self.received.append((lane, data)),
        )

    def send(self, payload: bytes = HEARTBEAT, wait_s: float = 1.0) -> None:
        self.link.send(Lane.LOG, payload)
        self.world.run_for(wait_s)


@pytest.mark.parametrize("name", sorted(framings.FRAMINGS))
@given(
    payloads=st.lists(st.binary(min_size=1, max_size=200_000), max_size=6),
    seed=st.integers(0),
)
@settings(max_examples=30, deadline=None)
def test_payloads_are_reassembled(name: str, payloads: list[bytes], seed: int) -> None:
    """Each framing returns the original payloads, however the bytes are split."""
    random, framing = Random(seed), framings.FRAMINGS[name]()
    received = []
    for payload in payloads:
        framing.add(payload)
        data = framing.take()
        while data:
            size = random.randint(1, len(data))
            received += framing.feed(data[:size])
            data = data[size:] or framing.take()
    assert received == payloads


@given(st.binary(min_size=1, max_size=300), st.integers(0), st.booleans())
@settings(max_examples=100, deadline=None)
def test_bit_flip_yields_no_payload(payload: bytes, bit: int, more: bool) -> None:
    """The corruption is detected, or the reader waits for more data."""
    framing = TcpFraming()
    framing.add(payload)
    data = bytearray(framing.take())
    data[bit // 8 % len(data)] ^= 1 << bit % 8
    received: list[bytes] = []
    with suppress(TransportError):
        received += framing.feed(bytes(data))
        if more:
            framing.add(payload)
            received += framing.feed(framing.take())
    assert received == []


@pytest.mark.parametrize("framing", sorted(framings.FRAMINGS))
@pytest.mark.parametrize("seed", range(5))
def test_connection_preserves_order_without_duplicates(seed: int, framing: str) -> None:
    """Each lane delivers in order despite loss, delays and broken connections."""
    net = Harness(framing, HARSH, seed)
    for number in range(1000, 1400):
        net.link.send(Lane.CONTROL, b"%d" % number)
        net.send(b"%d" % number, wait_s=0.05)
    for lane in (Lane.LOG, Lane.CONTROL):
        numbers = [
            int(payload) for used_lane, payload in net.received if used_lane is lane
        ]
        assert numbers == sorted(set(numbers))
        assert len(numbers) > 200
    assert net.world.counters["connections opened"] > 2


def test_only_raft_messages_are_duplicated() -> None:
    """Forwarded proposals and calls have no ID, so they cannot be deduplicated."""
    for payload, times in ((HEARTBEAT, 2), (PROPOSAL, 1), (CALL + b"x", 1)):
        net = Harness("none", replace(CALM, duplicates=1.0))
        net.send(payload)
        assert net.received == [(Lane.LOG, payload)] * times


def test_data_survives_only_short_partitions() -> None:
    """A connection holds its data during a partition, until it times out."""
    for seconds, arrivals, breaks in ((2.0, 1, 0), (9.0, 0, 1)):
        net = Harness("tcp")
        restore = net.network.cut([(1, 2)])
        net.send(wait_s=seconds)
        restore()
        net.world.run_for(1.0)
        assert (len(net.received), net.on_broken.call_count) == (arrivals, breaks)


def test_connection_breaks_on_restart() -> None:
    """A restarted member does not receive data from the old connection."""
    net = Harness("tcp")
    net.send(b"first")
    net.restart_receiver()
    net.send(b"lost")
    net.on_broken.assert_called_once()
    net.send(b"third")
    assert net.received == [(Lane.LOG, b"first"), (Lane.LOG, b"third")]


def test_rejected_sender_is_dropped() -> None:
    """Payloads from a rejected sender are dropped on both kinds of link."""
    for framing in ("tcp", "none"):
        net = Harness(framing)
        net.restart_receiver(accepts=False)
        net.send()
        assert net.received == []


def test_changed_payload_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """The checker detects a framing layer that drops a byte."""

    class Lossy(TcpFraming):
        def add(self, payload: bytes) -> None:
            super().add(payload[1:])

    monkeypatch.setitem(framings.FRAMINGS, "lossy", Lossy)
    with pytest.raises(Violation, match="payloads arrive unchanged"):
        Harness("lossy").send()
