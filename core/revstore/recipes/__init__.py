"""Counters, locks, elections and queues for any store; use ``Async...`` with asyncio.

They are built on transactions, leases and watches, so they also work on etcd.
"""

from __future__ import annotations

from revstore.recipes.aio import (
    AsyncCounter,
    AsyncElection,
    AsyncJob,
    AsyncLock,
    AsyncQueue,
)
from revstore.recipes.attempts import DeadJob
from revstore.recipes.sync import Counter, Election, Job, Lock, Queue

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
    "Counter",
    "DeadJob",
    "Election",
    "Job",
    "Lock",
    "Queue",
]
