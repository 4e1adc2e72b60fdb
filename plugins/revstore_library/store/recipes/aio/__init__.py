"""Counters, locks, elections and queues (asyncio API)."""

from __future__ import annotations

from revstore_library.store.recipes.aio.counter import AsyncCounter
from revstore_library.store.recipes.aio.held_lock import AsyncHeldLock
from revstore_library.store.recipes.aio.job import AsyncJob
from revstore_library.store.recipes.aio.lock import AsyncElection, AsyncLock
from revstore_library.store.recipes.aio.queue import AsyncQueue

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
]
