"""Logins take turns, so that a crowd delays and displaces only its own members."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import pytest

from revstore import errors
from revstore_member.state.auth import hash_queue
from revstore_member.state.auth.hash_queue import HashJob, HashQueue, Source

CROWDS = {
    "one user on one host": lambda number: Source("h", "old", 1),
    "one user on many hosts": lambda number: Source(f"h{number}", "old", 1),
    "many users on another host": lambda number: Source("other", f"u{number}", 1),
    "the same user on the same host": lambda number: Source("h", "root", 1),
    "the same user on many hosts": lambda number: Source(f"h{number}", "root", 1),
    "guesses from another host": lambda number: Source("other", "root", number),
}
ROOT = Source("h", "root", 0)


class Logins:
    """A queue whose thread the test runs."""

    def __init__(self) -> None:
        self._thread = deque()
        self._queue = HashQueue(lambda work, done: self._thread.append((work, done)))

    def submit(self, source: Source, size: int = 0) -> list[object]:
        results: list[object] = []
        job = HashJob(source, size, lambda: True, results.append, lambda: False)
        self._queue.submit(job)
        return results

    def hash(self, count: int) -> None:
        for _ in range(count):
            [(work, done)] = self._thread
            self._thread.clear()
            done(work())


@pytest.mark.parametrize("room", [20, 4096])
@pytest.mark.parametrize("crowd", CROWDS.values(), ids=CROWDS)
def test_login_passes_a_crowd(
    crowd: Callable[[int], Source], room: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A login waits for a few hashes only, and keeps its place in a full queue."""
    limit = room * hash_queue.JOB_OVERHEAD_BYTES
    monkeypatch.setattr(hash_queue, "WAITING_BYTES_MAX", limit)
    logins = Logins()
    others = [logins.submit(crowd(number)) for number in range(1, 101)]
    root = logins.submit(ROOT)
    others += [logins.submit(crowd(number)) for number in range(101, 201)]
    assert others.count([errors.TOO_MANY_REQUESTS]) == max(200 - room, 0)
    logins.hash(5)
    assert root == [True]


def test_many_valid_clients() -> None:
    """A thousand logins that arrive together are all served, each once."""
    logins = Logins()
    results = [logins.submit(Source(f"h{n % 7}", f"u{n % 3}")) for n in range(1000)]
    logins.hash(1000)
    assert results == [[True]] * 1000


def test_large_requests_count_by_size() -> None:
    """Long names cannot take more memory than the limit."""
    logins = Logins()
    size = hash_queue.WAITING_BYTES_MAX // 4
    results = [logins.submit(ROOT, size) for _ in range(10)]
    assert results.count([errors.TOO_MANY_REQUESTS]) == 6
