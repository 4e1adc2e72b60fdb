"""The rules by which connections share the room for responses, in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque
from random import Random
from typing import Any

import pytest

from revstore.errors import ApiError
from revstore_net import response_room
from revstore_net.response_room import NO_ROOM, STUCK_S, Claim
from revstore_net.unread_responses import STALL_S, Backlog

pytestmark = pytest.mark.usefixtures("virtual_time")

MB = 1_000_000
LIMIT = 256 * MB


class Reader:
    """A connection that reads its responses in order."""

    peer_name = "reader"

    def __init__(self, backlog: Any) -> None:
        self.backlog = backlog
        self.unread: deque[int] = deque()
        self.errors: list[ApiError] = []
        self.is_aborted = False
        self._sent = 0

    def ask(self, size: int) -> bool:
        """Request a response; return True if it was queued at once."""
        claim = Claim(self.backlog.room, self)

        def respond(error: ApiError | None) -> None:
            if error is not None:
                self.errors.append(error)
                return
            assert self.backlog.maybe_accept(size, claim)
            self.unread.append(size)
            self.read(0)

        if has_room := claim.request(size, respond):
            respond(None)
        return has_room

    def read(self, count: int = 10**12) -> None:
        self._sent += count
        while self.unread and self._sent >= self.unread[0]:
            self._sent -= self.unread.popleft()
        if not self.unread:
            self._sent = 0
        if not self.is_aborted:
            self.backlog.set(self, sum(self.unread) - self._sent, self._sent)

    def abort(self) -> None:
        self.is_aborted = True


def make_backlog() -> Backlog:
    return Backlog(asyncio.get_running_loop().time, LIMIT)


@pytest.mark.parametrize("seed", range(20))
async def test_responses_within_the_limit_never_wait(seed: int) -> None:
    """That holds however the unread ones are spread, and however many went before."""
    random, backlog = Random(seed), make_backlog()
    slow = [Reader(backlog) for _ in range(random.choice((1, 2, 9)))]
    for _ in range(random.choice((1, 20))):
        size = random.randint(0, LIMIT - MB - backlog.total)
        assert random.choice(slow).ask(size)
    fast = Reader(backlog)
    for _ in range(100):
        assert fast.ask(random.randint(70_000, LIMIT - backlog.total))
        fast.read()


@pytest.mark.parametrize("sizes", [[205], [900], [20] * 50, [1] * 400, [250, 900]])
async def test_one_connection_cannot_take_all_the_room(sizes: list[int]) -> None:
    """However much it asks for and leaves unread, others are served at once."""
    backlog = make_backlog()
    greedy, other = Reader(backlog), Reader(backlog)
    for size in sizes:
        greedy.ask(size * MB)
    await asyncio.sleep(1)
    for size in [100_000] * 500 + [5 * MB, 50 * MB]:
        assert other.ask(size)
        other.read()


async def test_estimates_of_writes_delay_no_one() -> None:
    """Writes with unmeasured ranges leave room for other connections."""
    backlog = make_backlog()
    writer, other = Reader(backlog), Reader(backlog)
    for _ in range(10):
        Claim(backlog.room, writer).request(LIMIT // 4, lambda _: None)
    assert other.ask(40 * MB)


@pytest.mark.parametrize("seed", range(6))
async def test_fast_reader_gets_its_turn_among_steady_ones(seed: int) -> None:
    """They ask for more without end, yet no call fails and memory stays bounded."""
    random, backlog = Random(seed), make_backlog()
    size = random.choice((30, 100, 205, 400)) * MB
    steady = [Reader(backlog) for _ in range(random.randint(1, 4))]
    for reader in steady * 40:
        reader.ask(size)
    fast = Reader(backlog)
    fast.ask(500 * MB)
    for _ in range(2 * size // (5 * MB) + 2):
        if fast.unread:
            break
        for reader in steady:
            reader.read(5 * MB)
        await asyncio.sleep(1)
        assert backlog.total <= backlog.room.capacity + 500 * MB
    assert fast.unread
    assert not any(reader.errors or reader.is_aborted for reader in [fast, *steady])


async def test_response_that_fits_later_frees_the_overflow() -> None:
    """A slow reader that arrived during a burst does not hold up huge responses."""
    backlog = make_backlog()
    backlog.add(backlog.room.capacity)
    assert Reader(backlog).ask(10 * MB)
    backlog.add(-backlog.room.capacity)
    assert Reader(backlog).ask(500 * MB)


async def test_unread_responses_are_bounded() -> None:
    """A client gains nothing by opening many connections."""
    backlog, size = make_backlog(), 100 * MB
    while size > 70_000:
        for _ in range(5):
            Reader(backlog).ask(size)
        size //= 2
    await asyncio.sleep(1)
    assert LIMIT < backlog.total <= backlog.room.capacity + 100 * MB


@pytest.mark.parametrize(("bytes_per_s", "is_evicted"), [(1, True), (300_000, False)])
async def test_a_trickle_is_not_progress(bytes_per_s: int, is_evicted: bool) -> None:
    """A client on a slow link keeps its room, but not one that reads single bytes."""
    backlog = make_backlog()
    backlog.add(backlog.room.capacity)
    holder, waiter = Reader(backlog), Reader(backlog)
    assert holder.ask(60 * MB)
    assert not waiter.ask(10 * MB)
    for _ in range(int(STUCK_S + STALL_S)):
        holder.read(bytes_per_s)
        await asyncio.sleep(1)
    assert holder.is_aborted == bool(waiter.unread) == is_evicted
    assert not waiter.errors


def make_stuck_backlog() -> Backlog:
    """Return a backlog that is full of clients that cannot be disconnected."""
    backlog = make_backlog()
    backlog.add(backlog.room.capacity)
    assert backlog.maybe_accept(MB, Claim(backlog.room, "stuck"))
    backlog.add(MB, "stuck")
    return backlog


async def test_stuck_queue_fails_its_calls() -> None:
    """Calls do not wait forever for clients that cannot be disconnected."""
    backlog = make_stuck_backlog()
    waiter = Reader(backlog)
    waiter.ask(MB)
    await asyncio.sleep(STUCK_S - 1)
    assert waiter.errors == []
    await asyncio.sleep(2)
    assert (waiter.errors, backlog.room.waiting) == ([NO_ROOM], 0)


async def test_waiting_calls_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The connection that fills the queue is refused, and others still get in."""
    monkeypatch.setattr(response_room, "WAITING_MAX", 5)
    backlog = make_stuck_backlog()
    greedy, other = Reader(backlog), Reader(backlog)
    for reader in [greedy] * 6 + [other]:
        reader.ask(MB)
    await asyncio.sleep(0)
    assert (greedy.errors, other.errors, backlog.room.waiting) == ([NO_ROOM], [], 6)
