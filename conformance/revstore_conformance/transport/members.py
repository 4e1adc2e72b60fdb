"""Members that record all callbacks, for the checks of links between members."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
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
from revstore_conformance.transport.clients import TIMEOUT_S as TIMEOUT_S
from revstore_conformance.transport.clients import until

SETTLE_SLEEPS = 50
"""Number of short sleeps after which messages in transit have arrived."""

FAILING_PAYLOAD = b"the handler raises an exception"
DEFAULT_CLUSTER = 0xC1


class Harness(Protocol):
    """Creates the transport under test, and sends invalid data to it."""

    def transport(self) -> PeerTransport:
        """Return the transport; all connected members of a check share it."""
        ...

    def url(self) -> str:
        """Return an address that selects a free port."""
        ...

    async def garbage(self, url: str, data: bytes) -> None:
        """Send invalid data to an address; wait until the connection is closed."""
        ...


class Member(PeerHandler):
    """A member that records all callbacks."""

    def __init__(self, member: int) -> None:
        self.member = member
        self.peers: Peers = None  # type: ignore[assignment] # set before any callback
        self.messages: list[tuple[int, Lane, bytes]] = []
        self.streams: list[IncomingStream] = []
        self.unreachable: list[int] = []
        self.refused: list[tuple[int, str]] = []
        self.rejection_reasons: dict[int, str] = {}
        self.failing_payload: bytes | None = None
        self.callbacks = 0
        self.threads: set[int] = set()

    def payloads(self, lane: Lane) -> list[bytes]:
        """Return the messages received on a lane, in order."""
        return [
            payload
            for _, received_lane, payload in self.messages
            if received_lane is lane
        ]

    def on_message(self, sender: int, lane: Lane, payload: bytes) -> None:
        self._called()
        self.messages.append((sender, lane, payload))
        if payload == self.failing_payload:
            raise ValueError("a bug in the handler")

    def on_stream(self, stream: IncomingStream) -> None:
        self._called()
        self.streams.append(stream)
        if stream.meta == self.failing_payload:
            raise ValueError("a bug in the handler")

    def on_unreachable(self, member: int) -> None:
        self._called()
        self.unreachable.append(member)

    def on_refused(self, member: int, reason: str) -> None:
        self._called()
        self.refused.append((member, reason))

    def admit(self, member: int) -> str:
        self._called()
        return self.rejection_reasons.get(member, "")

    def on_question(self, question: bytes) -> bytes:
        self._called()
        if question == self.failing_payload:
            raise ValueError("a bug in the handler")
        return b"%d got %s" % (self.member, question)

    def _called(self) -> None:
        self.callbacks += 1
        self.threads.add(threading.get_ident())


class Cluster(AsyncClosing):
    """The members of one check."""

    def __init__(self, harness: Harness) -> None:
        self.harness = harness
        self.transport = harness.transport()
        self.members: list[Member] = []
        self.thread = threading.get_ident()
        self._reached = 0

    async def start(
        self,
        member: int,
        *,
        cluster_id: int = DEFAULT_CLUSTER,
        urls: Sequence[str] = (),
        **options: Any,
    ) -> Member:
        """Start a member that does not know any others."""
        started = Member(member)
        peer_options = PeerOptions(
            cluster_id=cluster_id,
            member_id=member,
            urls=tuple(urls) or (self.harness.url(),),
            random=Random(member),
            **{"retry_min_s": 0.002, "retry_max_s": 0.02, **options},
        )
        started.peers = await self.transport.join(peer_options, started)
        self.members.append(started)
        return started

    async def pair(self, **options: Any) -> tuple[Member, Member]:
        """Start the members 1 and 2, which know each other."""
        first = await self.start(1, **options)
        second = await self.start(2, **options)
        self.introduce()
        return first, second

    def introduce(self) -> None:
        """Add every member as a peer of all others."""
        for member in self.members:
            for other in self.members:
                if member is not other:
                    member.peers.set_peer(other.member, other.peers.addresses())

    async def reach(self, source: Member, target: Member) -> None:
        """Send messages until one arrives."""
        self._reached += 1
        text = b"reach %d" % self._reached

        def has_arrived() -> bool:
            if (source.member, Lane.CONTROL, text) in target.messages:
                return True
            if not source.peers.stats(target.member).connected or not sent:
                sent.append(source.peers.send(target.member, Lane.CONTROL, text))
                if not sent[-1]:
                    sent.clear()
            return False

        sent: list[bool] = []
        what = f"a message from {source.member} to {target.member}"
        await self.until(has_arrived, what)

    until = staticmethod(until)

    async def logged(
        self, lines: Sequence[logging.LogRecord], event: str | None, text: str
    ) -> None:
        """Wait for a log line, as found by ``was_logged``."""
        await self.until(partial(was_logged, lines, event, text), f"a log line: {text}")

    async def settle(self) -> None:
        """Wait until messages in transit have arrived."""
        for _ in range(SETTLE_SLEEPS):
            await asyncio.sleep(0.001)

    async def close(self) -> None:
        for member in self.members:
            await member.peers.close()


Check = Callable[[Cluster], Awaitable[None]]


def run(check: Check, harness: Harness) -> None:
    """Run a check with its own members, with a timeout."""

    async def run_check() -> None:
        async with Cluster(harness) as cluster:
            await asyncio.wait_for(check(cluster), 3 * TIMEOUT_S)

    asyncio.run(run_check())


def make_payload(number: int, size: int) -> bytes:
    """Return a payload that differs from others of the same size."""
    pattern = b"%08d" % number
    return (pattern * (size // 8 + 1))[:size]


@contextmanager
def captured_logs() -> Iterator[list[logging.LogRecord]]:
    """Capture the members' log records within the ``with`` block."""
    records: list[logging.LogRecord] = []

    class RecordingHandler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            records.append(record)

    handler = RecordingHandler()
    root = logging.getLogger()
    root.addHandler(handler)
    try:
        yield records
    finally:
        root.removeHandler(handler)


def was_logged(
    records: Sequence[logging.LogRecord], message: str | None, reason: str
) -> bool:
    """Return True if a message was logged whose ``reason`` contains a text.

    If ``message`` is None, any message counts: the contract does not fix the wording.
    """
    return any(
        message in (None, record.getMessage())
        and reason in str(get_fields(record).get("reason", ""))
        for record in records
    )
