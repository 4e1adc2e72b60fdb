"""Stub cluster members for the peer checks."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import permutations
from logging.handlers import BufferingHandler
from random import Random
from typing import Any, Protocol

from revstore.common.closing import AsyncClosing
from revstore.common.logs import get_fields
from revstore.interfaces.peers import (
    IncomingStream,
    Lane,
    PeerHandler,
    PeerOptions,
    Peers,
    PeerTransport,
)
from revstore_conformance.transport.server import TIMEOUT_S as TIMEOUT_S
from revstore_conformance.transport.server import until

FAILING_PAYLOAD = b"the handler raises an exception"
DEFAULT_CLUSTER = 0xC1


class Harness(Protocol):
    def transport(self) -> PeerTransport: ...

    def url(self) -> str:
        """Return a listen URL that picks a free port."""


class RecordingPeer(PeerHandler):
    """A member that records all callbacks."""

    def __init__(self, member: int) -> None:
        self.member = member
        self.peers: Peers = None  # type: ignore[assignment] # set before any callback
        self.messages: list[tuple[int, Lane, bytes]] = []
        self.streams: list[IncomingStream] = []
        self.unreachable: list[int] = []
        self.refused: list[tuple[int, str]] = []
        self.rejection_reasons: dict[int, str] = {}
        self.callbacks = 0
        self.threads: set[int] = set()

    def payloads(self, lane: Lane) -> list[bytes]:
        return [payload for _, via, payload in self.messages if via is lane]

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        self.messages.append((sender, lane, payload))
        self._record_callback(payload)

    def on_stream(self, stream: IncomingStream) -> None:
        self.streams.append(stream)
        self._record_callback(stream.meta)

    def on_unreachable(self, member: int) -> None:
        self._record_callback()
        self.unreachable.append(member)

    def on_refused(self, member: int, reason: str) -> None:
        self._record_callback()
        self.refused.append((member, reason))

    def admit(self, member: int) -> str:
        self._record_callback()
        return self.rejection_reasons.get(member, "")

    def on_question(self, question: bytes) -> bytes:
        self._record_callback(question)
        return b"%d got %s" % (self.member, question)

    def _record_callback(self, payload: bytes = b"") -> None:
        self.callbacks += 1
        self.threads.add(threading.get_ident())
        if payload == FAILING_PAYLOAD:
            raise ValueError("a bug in the handler")


class PeerGroup(AsyncClosing):
    """The members that a check has started."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.transport = harness.transport()
        self.members: list[RecordingPeer] = []
        self.thread = threading.get_ident()
        self._probes = 0

    async def start(
        self,
        member: int,
        *,
        cluster_id: int = DEFAULT_CLUSTER,
        urls: Sequence[str] = (),
        **options: Any,
    ) -> RecordingPeer:
        """Start a member that has no peers yet."""
        handler = RecordingPeer(member)
        peer_options = PeerOptions(
            cluster_id=cluster_id,
            member_id=member,
            urls=tuple(urls) or (self.harness.url(),),
            random=Random(member),
            **{"retry_min_s": 0.002, "retry_max_s": 0.02, **options},
        )
        handler.peers = await self.transport.join(peer_options, handler)
        self.members.append(handler)
        return handler

    async def pair(self, **options: Any) -> tuple[RecordingPeer, RecordingPeer]:
        """Start members 1 and 2 as each other's peers."""
        first = await self.start(1, **options)
        second = await self.start(2, **options)
        self.introduce()
        return first, second

    async def connected_pair(
        self, **options: Any
    ) -> tuple[RecordingPeer, RecordingPeer]:
        """Like ``pair``, but wait until member 1 can reach member 2."""
        first, second = await self.pair(**options)
        await self.reach(first, second)
        second.messages.clear()
        return first, second

    def introduce(self) -> None:
        """Add every member as a peer of all others."""
        for member, other in permutations(self.members, 2):
            member.peers.set_peer(other.member, other.peers.addresses())

    async def reach(self, source: RecordingPeer, target: RecordingPeer) -> None:
        """Send messages until one arrives."""
        self._probes += 1
        text = b"reach %d" % self._probes
        is_queued = False

        def has_arrived() -> bool:
            nonlocal is_queued
            if (source.member, Lane.CONTROL, text) in target.messages:
                return True
            if not source.peers.stats(target.member).connected or not is_queued:
                is_queued = source.peers.send(target.member, Lane.CONTROL, text)
            return False

        await until(has_arrived, f"a message from {source.member} to {target.member}")

    until = staticmethod(until)

    async def logged(
        self, lines: Sequence[logging.LogRecord], event: str | None, text: str
    ) -> None:
        """Wait until ``was_logged`` returns True."""
        await self.until(partial(was_logged, lines, event, text), f"a log line: {text}")

    async def settle(self) -> None:
        """Give in-flight messages time to arrive."""
        for _ in range(50):
            await asyncio.sleep(0.001)

    async def close(self) -> None:
        for member in self.members:
            await member.peers.close()


Check = Callable[[PeerGroup], Awaitable[None]]


def run(check: Check, harness: Harness) -> None:
    """Run a check on a fresh cluster."""

    async def run_check() -> None:
        async with PeerGroup(harness) as cluster:
            await asyncio.wait_for(check(cluster), 3 * TIMEOUT_S)

    asyncio.run(run_check())


def make_payload(number: int, size: int) -> bytes:
    """Return a payload that differs from others of the same size."""
    pattern = b"%08d" % number
    return (pattern * (size // 8 + 1))[:size]


@contextmanager
def captured_logs() -> Iterator[list[logging.LogRecord]]:
    handler = BufferingHandler(capacity=sys.maxsize)
    logging.root.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logging.root.removeHandler(handler)


def was_logged(
    records: Sequence[logging.LogRecord], message: str | None, reason: str
) -> bool:
    """Return True if ``message`` was logged with a reason that contains ``reason``.

    None matches any message, for cases where the contract leaves the wording open.
    """
    return any(
        message in (None, record.getMessage())
        and reason in str(get_fields(record).get("reason", ""))
        for record in records
    )
