"""Counters, locks, elections and queues for any store; use ``Async...`` with asyncio.

They are built on transactions, leases and watches, so they also work on etcd.
"""

from __future__ import annotations

from revstore_library.recipes.aio import (
    AsyncCounter,
    AsyncElection,
    AsyncHeldLock,
    AsyncJob,
    AsyncLock,
    AsyncQueue,
)
from revstore_library.recipes.attempts import DeadJob
from revstore_library.recipes.lock_lost import LockLostError
from revstore_library.recipes.sync import Counter, Election, HeldLock, Job, Lock, Queue

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
    "Counter",
    "DeadJob",
    "Election",
    "HeldLock",
    "Job",
    "Lock",
    "LockLostError",
    "Queue",
]
