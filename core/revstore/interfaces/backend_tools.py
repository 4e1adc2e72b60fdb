"""Optional helpers for backend and WAL authors.

- ``check_batch`` validates a batch up front, so that a rejected batch has no effect.
- ``guard_forks`` disables a backend in a forked child (B-13) without checking the PID
  on every read. ``make_immortal`` stops the child from destroying the parent's objects.
- ``paced`` iterates over a batch's rows, pausing so that requests can get the GIL.
- ``survey`` measures a batch's puts, and tells whether they are sorted.
- ``DirectoryLock`` gives one owner exclusive access to a directory (B-10, W-11).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, NamedTuple

from revstore.common.directory_lock import DirectoryLock
from revstore.common.fork import guard_forks, make_immortal
from revstore.common.gil import paced
from revstore.common.kernels import Kernel
from revstore.errors import UsageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    BackendCapabilities,
    Durability,
    Pair,
    WriteBatch,
)

if TYPE_CHECKING:
    from revstore.interfaces import survey_kernel


__all__ = [
    "FORKED",
    "KEY_BYTES_MAX",
    "DirectoryLock",
    "Survey",
    "check_batch",
    "guard_forks",
    "make_immortal",
    "paced",
    "survey",
]

FORKED = (
    "this backend was opened before a fork and cannot be used in the child; "
    "open it after forking"
)
"""The error message for B-13."""

_SURVEY: Kernel[survey_kernel.Code] = Kernel("revstore.interfaces", "survey")


class Survey(NamedTuple):
    """The sizes and order of a list of pairs."""

    key_bytes_max: int
    value_bytes_max: int
    size_bytes: int
    """The sum of all keys and values."""
    is_ascending: bool
    """True if the keys are sorted and unique, and none is empty."""


def survey(pairs: Sequence[Pair]) -> Survey:
    """Measure pairs in one pass, pausing as ``paced`` does.

    Kernel: ``survey_kernel.survey`` (tests/system/kernels/compare_flush.py).
    """
    if _SURVEY.code is not None:
        found = _SURVEY.code.survey(paced(pairs))
        if not isinstance(found, str):
            return Survey._make(found)
    key_bytes_max = value_bytes_max = size_bytes = 0
    is_ascending, previous = True, b""
    for key, value in paced(pairs):
        key_bytes, value_bytes = len(key), len(value)
        if key_bytes > key_bytes_max:
            key_bytes_max = key_bytes
        if value_bytes > value_bytes_max:
            value_bytes_max = value_bytes
        size_bytes += key_bytes + value_bytes
        is_ascending, previous = is_ascending and previous < key, key
    return Survey(key_bytes_max, value_bytes_max, size_bytes, is_ascending)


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
        key_bytes, value_bytes, *_ = survey(changes.puts)
        if key_bytes > KEY_BYTES_MAX:
            raise UsageError(_too_long("key", key_bytes, KEY_BYTES_MAX))
        if value_bytes > VALUE_BYTES_MAX:
            raise UsageError(_too_long("value", value_bytes, VALUE_BYTES_MAX))
        key_bytes = max(map(len, paced(changes.deletes)), default=0)
        if key_bytes > KEY_BYTES_MAX:
            raise UsageError(_too_long("key", key_bytes, KEY_BYTES_MAX))


def _too_long(kind: str, size: int, limit: int) -> str:
    return f"a {kind} of {size} bytes is over the limit of {limit}"
