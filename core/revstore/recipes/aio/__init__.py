"""Counters, locks, elections and queues (asyncio API)."""

from __future__ import annotations

from revstore.recipes.aio.counter import AsyncCounter
from revstore.recipes.aio.held_lock import AsyncHeldLock
from revstore.recipes.aio.job import AsyncJob
from revstore.recipes.aio.lock import AsyncElection, AsyncLock
from revstore.recipes.aio.queue import AsyncQueue

__all__ = [
    "AsyncCounter",
    "AsyncElection",
    "AsyncHeldLock",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
]
