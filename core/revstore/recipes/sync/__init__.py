# Generated from revstore/recipes/aio/__init__.py by tests.tools.make_sync; do not edit.
"""Counters, locks, elections and queues (synchronous API)."""

from __future__ import annotations

from revstore.recipes.sync.counter import Counter
from revstore.recipes.sync.held_lock import HeldLock
from revstore.recipes.sync.job import Job
from revstore.recipes.sync.lock import Election, Lock
from revstore.recipes.sync.queue import Queue

__all__ = [
    "Counter",
    "Election",
    "HeldLock",
    "Job",
    "Lock",
    "Queue",
]
