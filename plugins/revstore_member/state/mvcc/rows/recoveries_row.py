"""The row with the store's ``Recoveries``, in the "cluster" keyspace.

Log entries and backups carry the record in the same encoding.
"""

from __future__ import annotations

import msgspec

from revstore.errors import CorruptionError
from revstore.interfaces.recoveries import Recoveries

RECOVERIES_KEY = b"history"
"""It lies outside the ranges in which the member list is scanned."""

_NONE = Recoveries()


def encode_recoveries(recoveries: Recoveries) -> bytes:
    return msgspec.json.encode(recoveries, order="deterministic")


def decode_recoveries(row: bytes | None) -> Recoveries:
    """Decode the row; a missing one is an empty record. Raises: CorruptionError."""
    if row is None:
        return _NONE
    try:
        return msgspec.json.decode(row, type=Recoveries)
    except (msgspec.MsgspecError, UnicodeError) as exc:
        raise CorruptionError(f"the record of restores is malformed: {exc}") from exc
