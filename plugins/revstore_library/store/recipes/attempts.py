"""A queue's keys, its record of a job's attempts, and its retry policy.

Under the queue's name, for the job with the number N::

    last               the highest N
    items/N            the job's value
    claims/N           leased while the job runs or backs off
    claims/N/attempts  its ``Attempts``, from the first claim on
    .dead/N            the value of a job that has used up its attempts
    .dead/N/attempts   its ``Attempts``
    .parked/N          the ``Attempts`` of a dead job that was too large to move; it
                       stays in ``items``, under a claim without a lease

Idle workers may also have a leased key each under ``.idle/``.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Generic

import msgspec

from revstore_library.store.conversion import Converter
from revstore_library.store.values import KeyValue, V

ATTEMPTS = b"/attempts"
ERROR_CHARACTERS_MAX = 500
DOUBLINGS_MAX = 6


class QueueKeys:
    """The keys and key prefixes of one queue."""

    def __init__(self, name: bytes) -> None:
        self.prefix = name + b"/"
        self.last = name + b"/last"
        self.idle = name + b"/.idle/"
        # With N's leading zero, these leave out a nested queue such as NAME/items.
        self.items = name + b"/items/0"
        self.claims = name + b"/claims/0"
        self.dead = name + b"/.dead/0"
        self.parked = name + b"/.parked/0"

    def item(self, number: int) -> bytes:
        return b"%s%015d" % (self.items, number)


class JobKeys:
    """The keys of one job, given its key in any of the folders above."""

    def __init__(self, key: bytes) -> None:
        name, _, number = key.rsplit(b"/", 2)
        self.item = b"%s/items/%s" % (name, number)
        self.claim = b"%s/claims/%s" % (name, number)
        self.attempts = self.claim + ATTEMPTS
        self.dead = b"%s/.dead/%s" % (name, number)
        self.dead_attempts = self.dead + ATTEMPTS
        self.parked = b"%s/.parked/%s" % (name, number)


class Attempts(msgspec.Struct, frozen=True):
    """Stored as JSON."""

    count: int = 0
    last_error: str = ""
    running: bool = False
    """True from a claim until its failure is recorded. Without a claim, it means that
    the worker has died."""
    explicit_backoff: bool = False
    """True if the worker that recorded the failure was given a ``backoff_s``."""

    @classmethod
    def decode(cls, pair: KeyValue | None) -> Attempts:
        """A missing or unreadable record counts as empty, so it cannot block a job."""
        try:
            return msgspec.json.decode(pair.value, type=cls) if pair else cls()
        except (msgspec.DecodeError, UnicodeError):
            return cls()

    def encode(self) -> bytes:
        return msgspec.json.encode(self)

    def started(self) -> Attempts:
        return Attempts(self.count + 1, self.last_error, running=True)

    def failed(self, error: str) -> Attempts:
        text = error[:ERROR_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
        return Attempts(self.count, text)


@dataclass(frozen=True)
class JobPolicy:
    """Decides what follows a failed attempt."""

    max_attempts: int | None = None
    backoff_s: float = 1.0
    is_explicit: bool = False
    """True if the program has chosen ``backoff_s``."""

    def is_exhausted(self, attempts: Attempts) -> bool:
        return self.max_attempts is not None and attempts.count >= self.max_attempts

    def delay_s(self, attempts: Attempts) -> float:
        """One failure is often the worker's fault, so the first retry is immediate."""
        if attempts.count < 2:
            return 0.0
        return self.backoff_s * (1 << min(attempts.count - 2, DOUBLINGS_MAX))


@dataclass(frozen=True)
class DeadJob(Generic[V]):
    """A job that has used up its attempts; see ``Queue.dead_jobs``."""

    item: KeyValue
    """The stored pair. Its value is bytes, since the codec may be what failed."""
    attempts: int
    last_error: str
    _converter: Converter[V] = field(repr=False, compare=False)

    @property
    def value(self) -> V:
        """The decoded value. Raises: CodecError."""
        return self._converter.load(self.item).value
