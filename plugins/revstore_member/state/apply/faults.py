"""Tells errors that every member gets alike from faults of this member.

Only the first kind may skip an entry. Any other exception stops the member, which then
applies the entry after a restart or a repair. If in doubt, an error is local: a stopped
member is safe, and a member that skipped an entry has diverged.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.errors import ApiError
from revstore_member.state.mvcc.store import Store

_BAD_VALUES = (ArithmeticError, TypeError, ValueError, DecodeError)
"""Errors that a value in a request can cause if validation has overlooked it. Stopping
would let such a request stop every member, on every restart."""


def is_out_of_memory(exc: Exception) -> bool:
    """Return whether protobuf failed to allocate, which it calls a decoding error."""
    return isinstance(exc, DecodeError) and "alloc failed" in f"{exc}"


def is_deterministic(exc: Exception, store: Store) -> bool:
    """Return whether every member gets this exception from the same entry."""
    if isinstance(exc, ApiError):
        return exc.message != errors.INSTALLING.message
    if isinstance(exc, OSError) or is_out_of_memory(exc):
        return False
    # An engine's own exceptions arrive as StorageError. So if no row is damaged, the
    # cause is the entry or the replicated state.
    return isinstance(exc, _BAD_VALUES) and store.backend.damage is None
