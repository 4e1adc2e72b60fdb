# Generated from revstore_library/store/recipes/aio/__init__.py by tests.tools.make_sync; do not edit.
"""Counters, locks, elections, registrations and queues (synchronous API)."""

from __future__ import annotations

from revstore_library.store.recipes.sync.counter import Counter
from revstore_library.store.recipes.sync.election import Election
from revstore_library.store.recipes.sync.held_lock import HeldLock
from revstore_library.store.recipes.sync.job import Job
from revstore_library.store.recipes.sync.leadership import Leadership
from revstore_library.store.recipes.sync.lock import Lock
from revstore_library.store.recipes.sync.queue import Queue
from revstore_library.store.recipes.sync.registration import Registration

__all__ = [
    "Counter",
    "Election",
    "HeldLock",
    "Job",
    "Leadership",
    "Lock",
    "Queue",
    "Registration",
]
