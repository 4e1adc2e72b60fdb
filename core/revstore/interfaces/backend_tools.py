"""Optional helpers for backend and WAL authors.

- ``check_batch`` validates a batch up front, so that a rejected batch has no effect.
- ``guard_forks`` disables a backend in a forked child (B-13) without checking the PID
  on every read. ``make_immortal`` stops the child from destroying the parent's objects.
- ``paced`` iterates over a batch's rows, pausing so that requests can get the GIL.
- ``DirectoryLock`` gives one owner exclusive access to a directory (B-10, W-11).
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING

from revstore.common.directory_lock import DirectoryLock
from revstore.common.fork import guard_forks, make_immortal
from revstore.common.gil import paced
from revstore.deprecated.names import old_name
from revstore.errors import UsageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    BackendCapabilities,
    Durability,
    WriteBatch,
)

__all__ = [
    "FORKED",
    "KEY_BYTES_MAX",
    "DirectoryLock",
    "check_batch",
    "guard_forks",
    "make_immortal",
    "paced",
]

if not TYPE_CHECKING:
    __getattr__ = partial(old_name, __name__)

FORKED = (
    "this backend was opened before a fork and cannot be used in the child; "
    "open it after forking"
)
"""The error message for B-13."""


def check_batch(
    batch: WriteBatch,
    durability: Durability,
    keyspaces: Collection[str],
    capabilities: BackendCapabilities,
) -> None:
    """Reject a batch that the contract does not allow.

    Raises:
        UsageError: unknown keyspace, key or value over the limit, or a level above
            ``capabilities.durability_max``.
    """
    if durability > capabilities.durability_max:
        raise UsageError(
            f"this backend supports {capabilities.durability_max.name} at most, not "
            f"{durability.name}"
        )
    for name, changes in batch.keyspaces.items():
        if name not in keyspaces:
            raise UsageError(f"keyspace {name!r} was not declared at open time")
        # Use a single pass: rows are scattered in memory, so cache misses dominate.
        for key, value in paced(changes.puts):
            if len(key) > KEY_BYTES_MAX:
                raise UsageError(_too_long("key", len(key), KEY_BYTES_MAX))
            if len(value) > VALUE_BYTES_MAX:
                raise UsageError(_too_long("value", len(value), VALUE_BYTES_MAX))
        for key in paced(changes.deletes):
            if len(key) > KEY_BYTES_MAX:
                raise UsageError(_too_long("key", len(key), KEY_BYTES_MAX))


def _too_long(kind: str, size: int, limit: int) -> str:
    return f"a {kind} of {size} bytes is over the limit of {limit}"
