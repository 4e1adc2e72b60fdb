"""Checks for peer connections and messages (the P clauses)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from urllib.parse import urlsplit

import pytest

from revstore.errors import ConfigError, TransportError
from revstore.interfaces.peers import QUESTION_BYTES_MAX, Lane, LaneLimits
from revstore_conformance.transport.members import (
    DEFAULT_CLUSTER,
    FAILING_PAYLOAD,
    TIMEOUT_S,
    PeerGroup,
    captured_logs,
    make_payload,
    was_logged,
)
from revstore_conformance.transport.server import until

OTHER_CLUSTER = 0xC2


async def check_p01_order_and_content(cluster: PeerGroup) -> None:
    """P-01: messages of any size arrive unchanged and in order."""
    first, second = await cluster.pair()
    sizes = [0, 1, 100, 65_535, 65_536, 65_537, 3, 700_000, 0, 200_001]
    sent = [make_payload(number, size) for number, size in enumerate(sizes)]
    for lane in Lane:
        for payload in sent:
            assert first.peers.send(2, lane, payload)
    await until(lambda: len(second.messages) >= len(Lane) * len(sent), "all messages")
    for lane in Lane:
        assert second.payloads(lane) == sent, lane
    assert {sender for sender, _, _ in second.messages} == {1}


async def check_p01_routing(cluster: PeerGroup) -> None:
    """P-01: a message is delivered only to its intended recipient."""
    first = await cluster.start(1)
    others = [await cluster.start(member) for member in (2, 3)]
    cluster.introduce()
    for number in range(20):
        for other in others:
            text = b"%d for %d" % (number, other.member)
            assert first.peers.send(other.member, Lane.CONTROL, text)
    await until(lambda: all(len(o.messages) == 20 for o in others), "20 messages each")
    for other in others:
        expected = [b"%d for %d" % (number, other.member) for number in range(20)]
        assert other.payloads(Lane.CONTROL) == expected


async def check_p02_unknown_member(cluster: PeerGroup) -> None:
    """P-02, P-03: a message to an unknown member is dropped, reported and counted."""
    first = await cluster.start(1)
    assert first.peers.send(9, Lane.CONTROL, b"x") is False
    await until(lambda: first.unreachable == [9], "on_unreachable")


async def check_p03_message_limit(cluster: PeerGroup) -> None:
    """P-03: a full lane drops messages without affecting other lanes."""
    small = LaneLimits(messages_max=8, bytes_max=1_000_000)
    first, second = await cluster.connected_pair(limits=(small, small, small))
    accepted = [first.peers.send(2, Lane.LOG, b"%d" % number) for number in range(20)]
    assert first.peers.send(2, Lane.CONTROL, b"still")
    assert accepted == [True] * 8 + [False] * 12
    await until(lambda: len(second.messages) == 9, "the accepted messages")
    assert second.payloads(Lane.LOG) == [b"%d" % number for number in range(8)]
    assert second.payloads(Lane.CONTROL) == [b"still"]
    await until(lambda: 2 in first.unreachable, "on_unreachable")
    assert first.peers.stats(2).dropped_messages >= 12
    assert first.peers.send(2, Lane.LOG, b"again")
    await until(lambda: second.payloads(Lane.LOG)[-1] == b"again", "free space")


async def check_p03_byte_limit(cluster: PeerGroup) -> None:
    """P-03: a lane has a byte limit, but accepts a single message of any size."""
    small = LaneLimits(messages_max=1000, bytes_max=10_000)
    first, second = await cluster.connected_pair(limits=(small, small, small))
    accepted = [first.peers.send(2, Lane.LOG, bytes(4000)) for _ in range(5)]
    assert accepted[0]
    assert not accepted[-1]
    count = sum(accepted)
    await until(lambda: len(second.messages) == count, "the accepted messages")
    await until(lambda: first.peers.send(2, Lane.LOG, bytes(50_000)), "free space")
    await until(lambda: len(second.messages) == count + 1, "the large message")


async def check_p03_unreachable_member(cluster: PeerGroup) -> None:
    """P-03, P-04: messages to an unreachable member are dropped and reported."""
    first = await cluster.start(1)
    second = await cluster.start(2)
    first.peers.set_peer(2, second.peers.addresses())
    await second.peers.close()
    await until(lambda: not first.peers.send(2, Lane.CONTROL, b"x"), "the first drop")
    await until(lambda: 2 in first.unreachable, "on_unreachable")
    assert not first.peers.stats(2).connected


async def check_p04_broken_connection(cluster: PeerGroup) -> None:
    """P-04: a broken connection is reported, even if nothing was sent."""
    first, second = await cluster.connected_pair()
    first.unreachable.clear()
    await second.peers.close()
    await until(lambda: 2 in first.unreachable, "on_unreachable")
    await until(lambda: not first.peers.stats(2).connected, "disconnected")
    assert first.peers.stats(2).send_failures >= 1


async def check_p06_reconnects(cluster: PeerGroup) -> None:
    """P-06: a member that restarts at the same address becomes reachable again."""
    first, second = await cluster.connected_pair()
    urls = second.peers.addresses()
    await second.peers.close()
    await until(lambda: not first.peers.stats(2).connected, "the disconnect")
    restarted = await cluster.start(2, urls=urls)
    await cluster.reach(first, restarted)


async def check_p06_incoming_connection_resets_backoff(cluster: PeerGroup) -> None:
    """P-06: an incoming connection cuts the reconnect backoff short."""
    first = await cluster.start(1, retry_min_s=5000.0, retry_max_s=10_000.0)
    second = await cluster.start(2)
    urls = second.peers.addresses()
    await second.peers.close()
    first.peers.set_peer(2, urls)
    await until(lambda: 2 in first.unreachable, "a failed attempt")
    restarted = await cluster.start(2, urls=urls)
    restarted.peers.set_peer(1, first.peers.addresses())
    await cluster.reach(first, restarted)


async def check_p07_wrong_cluster(cluster: PeerGroup) -> None:
    """P-07: a member of a different cluster is rejected, and both sides report it."""
    first = await cluster.start(1)
    outsider = await cluster.start(2, cluster_id=OTHER_CLUSTER)
    with captured_logs() as log_records:
        cluster.introduce()
        await until(lambda: first.refused and outsider.refused, "the rejections")
    member, reason = first.refused[0]
    assert member == 2
    assert "cluster id mismatch" in reason
    assert f"{DEFAULT_CLUSTER:x}" in reason
    assert f"{OTHER_CLUSTER:x}" in reason
    assert was_logged(log_records, None, "cluster id mismatch")
    first.peers.send(2, Lane.CONTROL, b"x")
    outsider.peers.send(1, Lane.CONTROL, b"x")
    await cluster.settle()
    assert not first.messages
    assert not outsider.messages


async def check_p07_wrong_member(cluster: PeerGroup) -> None:
    """P-07: a connection that reaches the wrong member is rejected."""
    first = await cluster.start(1)
    third = await cluster.start(3)
    with captured_logs() as log_records:
        first.peers.set_peer(2, third.peers.addresses())
        await until(lambda: first.refused, "the rejection")
    assert first.refused[0][0] == 2
    assert "member id mismatch" in first.refused[0][1]
    assert was_logged(log_records, None, "member id mismatch")
    assert not third.messages


async def check_p07_rejection_does_not_affect_others(cluster: PeerGroup) -> None:
    """P-07: rejecting a member does not affect others."""
    first, second = await cluster.connected_pair()
    outsider = await cluster.start(3, cluster_id=OTHER_CLUSTER)
    outsider.peers.set_peer(1, first.peers.addresses())
    await until(lambda: outsider.refused, "the rejection")
    await cluster.reach(first, second)
    assert first.unreachable == []


async def check_p08_admit(cluster: PeerGroup) -> None:
    """P-08: a member rejected by ``admit`` gets the reason, and can try again later."""
    first = await cluster.start(1)
    second = await cluster.start(2)
    second.rejection_reasons[1] = "you were removed"
    first.peers.set_peer(2, second.peers.addresses())
    await until(lambda: first.refused, "the rejection")
    assert first.refused[0] == (2, "you were removed")
    second.rejection_reasons.clear()
    await cluster.reach(first, second)


async def check_p11_moved(cluster: PeerGroup) -> None:
    """P-11: a member that moves is reachable at its new address."""
    first, second = await cluster.connected_pair()
    await second.peers.close()
    moved = await cluster.start(2)
    assert list(moved.peers.addresses()) != list(second.peers.addresses())
    first.peers.set_peer(2, moved.peers.addresses())
    await cluster.reach(first, moved)


async def check_p11_same_address(cluster: PeerGroup) -> None:
    """P-11: setting the same addresses again has no effect."""
    first, second = await cluster.connected_pair()
    first.unreachable.clear()
    first.peers.set_peer(2, second.peers.addresses())
    assert first.peers.stats(2).connected
    await cluster.reach(first, second)
    assert first.unreachable == []


async def check_p11_several_addresses(cluster: PeerGroup) -> None:
    """P-11: only one of a member's addresses needs to be reachable."""
    first = await cluster.start(1)
    stopped = await cluster.start(2)
    await stopped.peers.close()
    second = await cluster.start(2)
    first.peers.set_peer(2, [*stopped.peers.addresses(), *second.peers.addresses()])
    await cluster.reach(first, second)


async def check_p11_removed(cluster: PeerGroup) -> None:
    """P-11: a removed member is notified and disconnected, and can be added back."""
    first, second = await cluster.connected_pair()
    await cluster.reach(second, first)
    first.peers.remove_peer(2)
    assert first.peers.send(2, Lane.CONTROL, b"x") is False
    await until(lambda: second.refused, "the rejection")
    assert second.refused[0][0] == 1
    assert "removed" in second.refused[0][1]
    first.messages.clear()
    second.messages.clear()
    # Longer than the maximum backoff, so that reconnect attempts are covered.
    for _ in range(3):
        second.peers.send(1, Lane.CONTROL, b"ignored")
        await cluster.settle()
    assert not first.messages
    assert not second.messages
    first.peers.remove_peer(2)
    first.peers.set_peer(2, second.peers.addresses())
    await cluster.reach(first, second)
    await cluster.reach(second, first)


async def check_p11_bad_addresses(cluster: PeerGroup) -> None:
    """P-11: an empty or invalid address list is rejected and has no effect."""
    first, second = await cluster.connected_pair()
    for urls in ([], ["not a URL"]):
        with pytest.raises(ConfigError):
            first.peers.set_peer(2, urls)
    await cluster.reach(first, second)


async def check_p12_closed(cluster: PeerGroup) -> None:
    """P-12: after ``close`` there are no callbacks and no tasks."""
    tasks = asyncio.all_tasks()
    first, second = await cluster.connected_pair()
    for number in range(100):
        second.peers.send(1, Lane.CONTROL, b"%d" % number)
    await first.peers.close()
    previous = first.callbacks
    await first.peers.close()
    await second.peers.close()
    await cluster.settle()
    assert first.callbacks == previous
    assert first.peers.send(2, Lane.CONTROL, b"x") is False
    assert asyncio.all_tasks() <= tasks


async def check_p12_address_is_released(cluster: PeerGroup) -> None:
    """P-12: the address can be used again after ``close``, but not before."""
    first = await cluster.start(1)
    urls = first.peers.addresses()
    with pytest.raises(ConfigError) as caught:
        await cluster.start(2, urls=urls)
    assert urls[0] in str(caught.value)
    await first.peers.close()
    await cluster.start(2, urls=urls)


async def check_p13_garbage(cluster: PeerGroup) -> None:
    """P-13: invalid data is rejected and logged each time; others are not affected."""
    first, second = await cluster.connected_pair()
    first.unreachable.clear()
    for data in (b"\x00" * 64, b"GET / HTTP/1.1\r\n\r\n", bytes(range(256)) * 40):
        with captured_logs() as log_records:
            await _send_garbage(second.peers.addresses()[0], data)
            await cluster.logged(log_records, "connection ended", "")
    await cluster.reach(first, second)
    assert first.unreachable == []


async def check_p13_over_the_limit(cluster: PeerGroup) -> None:
    """P-13: a message over the size limit is logged and closes only its connection."""
    first, second = await cluster.connected_pair(message_bytes_max=100_000)
    with captured_logs() as log_records:
        assert first.peers.send(2, Lane.LOG, bytes(100_001))
        await cluster.logged(log_records, None, "over the limit")
    await until(lambda: 2 in first.unreachable, "on_unreachable")
    await cluster.reach(first, second)
    await until(lambda: first.peers.send(2, Lane.LOG, bytes(100_000)), "lane")
    await until(lambda: len(second.payloads(Lane.LOG)) == 1, "the lane to recover")
    assert len(second.payloads(Lane.LOG)[0]) == 100_000


async def check_p14_exceptions(cluster: PeerGroup) -> None:
    """P-14: an exception in a callback is logged and has no other effect."""
    first, second = await cluster.connected_pair()
    with captured_logs() as log_records:
        first.peers.send(2, Lane.CONTROL, FAILING_PAYLOAD)
        first.peers.send(2, Lane.CONTROL, b"after")
        expected = [FAILING_PAYLOAD, b"after"]
        await until(lambda: second.payloads(Lane.CONTROL) == expected, "both messages")
    assert any(record.exc_info for record in log_records)
    assert second.threads == {cluster.thread}


async def check_p15_non_member_request(cluster: PeerGroup) -> None:
    """P-15: a server that is not a member yet can send requests to members.

    Oversized or undeliverable requests fail. If the handler raises, the reply is empty.
    """
    first, second = await cluster.pair()
    url = second.peers.addresses()[0]
    ask = cluster.transport.ask
    with captured_logs() as log_records:
        assert await ask(url, b"who?", None, TIMEOUT_S) == b"2 got who?"
        assert await ask(url, FAILING_PAYLOAD, None, TIMEOUT_S) == b""
        with pytest.raises(TransportError):
            await ask(url, bytes(QUESTION_BYTES_MAX + 1), None, TIMEOUT_S)
    assert any(record.exc_info for record in log_records)
    await cluster.reach(first, second)
    await second.peers.close()
    with pytest.raises(TransportError):
        await ask(url, b"who?", None, TIMEOUT_S)
    with pytest.raises(ConfigError):
        await ask("gopher://nowhere:1", b"who?", None, TIMEOUT_S)


async def check_stats(cluster: PeerGroup) -> None:
    """P-16: statistics count all messages, and probes measure the round-trip time."""
    first, second = await cluster.connected_pair()
    previous, received = first.peers.stats(2), second.peers.stats(1)
    for _ in range(10):
        first.peers.send(2, Lane.LOG, bytes(100))
    total = received.received_messages + 10
    await until(lambda: second.peers.stats(1).received_messages == total, "10 messages")
    after = first.peers.stats(2)
    assert after.sent_messages == previous.sent_messages + 10
    assert after.sent_bytes >= previous.sent_bytes + 1000
    assert second.peers.stats(1).received_bytes >= received.received_bytes + 1000
    await until(lambda: first.peers.stats(2).round_trip_s is not None, "a round trip")
    assert first.peers.stats(2).connected
    assert first.peers.stats(77).sent_messages == 0


async def _send_garbage(url: str, data: bytes) -> None:
    """Send raw data, and wait for the other side to close the connection."""
    parts = urlsplit(url)
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    writer.write(data)
    with suppress(ConnectionResetError):
        await reader.read()
    writer.close()
