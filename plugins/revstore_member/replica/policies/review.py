"""A write on its way through the policies."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import msgspec

from revstore.errors import ApiError
from revstore_member.replica.policies.operations import Operations


class Review(msgspec.Struct, eq=False):
    """A policy's thread reads only ``user`` and ``operations``, which never change."""

    user: str
    operations: Operations
    revision: int
    """The store's revision once it had every write acknowledged before this one."""
    deadline: float
    is_cancelled: Callable[[], bool]
    on_verdict: Callable[[Review, ApiError | None], None]
    """Called once by each policy's queue; None accepts the write."""
    ended_at: float = inf
    """A revision that has the write's effect, if it had any."""
