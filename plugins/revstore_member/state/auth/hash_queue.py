"""A bounded, fair queue that feeds hashing jobs to a limited number of threads.

An authenticator's checks have a queue of their own.

Invariants:

1. Turns go alternately to the next user name and to the next host. Within either, the
   other attributes of a ``Source`` take turns. So a job that differs from a crowd in
   its user, its host or its password does not wait for that crowd.
2. When the queue is full, the largest crowd loses its oldest job.
3. The order depends only on the requests, and not on whether users or passwords are
   valid. Jobs never share a result, which would let a guess skip its hash.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from revstore import errors
from revstore.errors import ApiError

WAITING_BYTES_MAX = 16 << 20
JOB_OVERHEAD_BYTES = 4096
"""Added to the size of each request, so about 4,000 logins can wait."""

Work = Callable[[], Any]
OnResult = Callable[[Any], None]
"""Called on the loop with the result or the exception."""
RunHash = Callable[[Work, OnResult], None]


class Source(NamedTuple):
    """The attributes by which jobs take turns."""

    host: str
    user: str | None = None
    """None for an administrator who sets a password."""
    password_group: int = 0


@dataclass(slots=True, eq=False, repr=False)
class HashJob:
    source: Source
    request_bytes: int
    work: Work
    done: OnResult
    """Also called with TOO_MANY_REQUESTS, if the job loses its place."""
    is_cancelled: Callable[[], bool]

    @property
    def size(self) -> int:
        return self.request_bytes + JOB_OVERHEAD_BYTES

    def paths(self) -> tuple[tuple[Hashable, ...], ...]:
        """Return the job's place among the users, and among the hosts."""
        host, user, group = self.source
        return (user, group, host, self), (host, user, group, self)


@dataclass(slots=True, eq=False, repr=False)
class _Turns:
    """A tree whose branches take turns at every level. The leaves' keys are jobs."""

    size: int = 0
    branches: OrderedDict[Any, _Turns] = field(default_factory=OrderedDict)

    def add(self, path: tuple[Hashable, ...], size: int) -> None:
        self.size += size
        if path:
            self.branches.setdefault(path[0], _Turns()).add(path[1:], size)

    def remove(self, path: tuple[Hashable, ...], size: int) -> None:
        self.size -= size
        if path:
            branch = self.branches[path[0]]
            branch.remove(path[1:], size)
            if not branch.size:
                del self.branches[path[0]]

    def take_turn(self) -> HashJob:
        """Return the next job, and send its branches to the back."""
        key, branch = next(iter(self.branches.items()))
        self.branches.move_to_end(key)
        return key if isinstance(key, HashJob) else branch.take_turn()

    def most_crowded_job(self) -> HashJob:
        first = next(iter(self.branches))
        if isinstance(first, HashJob):
            return first  # Its client is the most likely one to have gone.
        # Among equals, take the one whose turn is furthest away.
        largest = max(reversed(self.branches.values()), key=lambda branch: branch.size)
        return largest.most_crowded_job()


class HashQueue:
    """Runs hashing jobs; see the invariants above."""

    def __init__(
        self, run_in_thread: RunHash, slots: Callable[[], int] = lambda: 1
    ) -> None:
        """``slots`` returns the number of jobs that may run at once, at least one."""
        self._run_in_thread = run_in_thread
        self._slots = slots
        self._trees = (_Turns(), _Turns())
        """The waiting jobs by user and by host; see ``HashJob.paths``."""
        self._turns = 0
        self._running = 0

    def submit(self, job: HashJob) -> None:
        """Queue a job. If it is cancelled while it waits, it is skipped."""
        for tree, path in zip(self._trees, job.paths(), strict=True):
            tree.add(path, job.size)
        self._fill_slots()
        while self._trees[0].size > WAITING_BYTES_MAX:
            candidates = [tree.most_crowded_job() for tree in self._trees]
            rejected = max(candidates, key=self._crowd_size)
            self._remove(rejected)
            rejected.done(errors.TOO_MANY_REQUESTS)

    def _crowd_size(self, job: HashJob) -> int:
        by_user, by_host = self._trees
        host, user, _ = job.source
        return by_user.branches[user].size + by_host.branches[host].size

    def _remove(self, job: HashJob) -> None:
        for tree, path in zip(self._trees, job.paths(), strict=True):
            tree.remove(path, job.size)

    def _fill_slots(self) -> None:
        while self._trees[0].size and self._running < self._slots():
            self._run_next()

    def _run_next(self) -> None:
        self._turns += 1
        tree = self._trees[self._turns % len(self._trees)]
        while tree.size:
            job = tree.take_turn()
            self._remove(job)
            if not job.is_cancelled():
                self._running += 1
                self._run_in_thread(job.work, partial(self._on_result, job))
                return

    def _on_result(self, job: HashJob, result: Any) -> None:
        try:
            job.done(_without_secrets(result))
        finally:
            self._running -= 1
            self._fill_slots()


def _without_secrets(result: object) -> object:
    """Replace an exception with an error that is safe to show the client."""
    if isinstance(result, Exception) and not isinstance(result, ApiError):
        return ApiError(errors.Code.INTERNAL, "revstore: password hashing failed")
    return result
