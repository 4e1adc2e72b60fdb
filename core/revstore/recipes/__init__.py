"""Counters, locks, elections and queues for any store; use ``Async...`` with asyncio.

They are built on the public ``Store`` API, so you can write your own the same way.
"""

from __future__ import annotations

from revstore.recipes.aio import (
    AsyncCounter,
    AsyncElection,
    AsyncJob,
    AsyncLock,
    AsyncQueue,
)
from revstore.recipes.sync import Counter, Election, Job, Lock, Queue

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
    "Counter",
    "Election",
    "Job",
    "Lock",
    "Queue",
]
