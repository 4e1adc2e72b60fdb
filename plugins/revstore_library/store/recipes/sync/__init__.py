# Generated from revstore_library/store/recipes/aio/__init__.py by tests.tools.make_sync; do not edit.
"""Counters, locks, elections and queues (synchronous API)."""

from __future__ import annotations

from revstore_library.store.recipes.sync.counter import Counter
from revstore_library.store.recipes.sync.held_lock import HeldLock
from revstore_library.store.recipes.sync.job import Job
from revstore_library.store.recipes.sync.lock import Election, Lock
from revstore_library.store.recipes.sync.queue import Queue

__all__ = [
    "Counter",
    "Election",
    "HeldLock",
    "Job",
    "Lock",
    "Queue",
]
