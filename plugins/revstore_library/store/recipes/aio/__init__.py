"""Counters, locks, elections, registrations and queues (asyncio API)."""

from __future__ import annotations

from revstore_library.store.recipes.aio.counter import AsyncCounter
from revstore_library.store.recipes.aio.election import AsyncElection
from revstore_library.store.recipes.aio.held_lock import AsyncHeldLock
from revstore_library.store.recipes.aio.job import AsyncJob
from revstore_library.store.recipes.aio.leadership import AsyncLeadership
from revstore_library.store.recipes.aio.lock import AsyncLock
from revstore_library.store.recipes.aio.queue import AsyncQueue
from revstore_library.store.recipes.aio.registration import AsyncRegistration

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncJob",
    "AsyncLeadership",
    "AsyncLock",
    "AsyncQueue",
    "AsyncRegistration",
]
