"""The META row, which describes the state of the other keyspaces.

Invariants:

1. The row is written in the same atomic batch as the effects that it describes.
2. Older formats are accepted; newer ones are rejected.
"""

from __future__ import annotations

import msgspec

from revstore.errors import CorruptionError, FormatError
from revstore.interfaces.backend import Snapshot
from revstore.state.mvcc.tables import META

FORMAT = 2
"""Format 1 stored each value twice; see ``upgrade``."""
STATE_KEY = b"state"


class StoreState(msgspec.Struct, frozen=True, kw_only=True):
    """The state after a flush.

    Invariant: finished <= compact_revision <= revision. ``pending`` is ascending, and
    its last item ends with compact_revision.
    """

    format: int = FORMAT
    applied_index: int = 0
    applied_term: int = 0
    revision: int = 1
    compact_revision: int = -1
    finished: int = -1
    """Revision up to which compacted rows have been physically deleted."""
    pending: tuple[tuple[int, int], ...] = ()
    """Unfinished compactions, as (previous, new) compact revision pairs."""
    deleting: bool = False
    """True if the first pending compaction may have started deleting rows."""


class _Version(msgspec.Struct):
    format: int


encode_state = msgspec.json.Encoder().encode

_decode = msgspec.json.Decoder(StoreState).decode
_decode_version = msgspec.json.Decoder(_Version).decode


def decode_state(row: bytes) -> StoreState:
    """Decode the META row.

    Raises:
        FormatError: the data was written by a newer version.
        CorruptionError: the row is invalid.
    """
    try:
        version = _decode_version(row).format
        if version > FORMAT:
            raise FormatError(
                f"the store has data format {version}, but this version reads up to"
                f" {FORMAT}: use the version that wrote it, or a newer one"
            )
        return _decode(row)
    except msgspec.MsgspecError as exc:
        raise CorruptionError(f"meta row {row[:80]!r} cannot be read: {exc}") from exc


def read_state(snapshot: Snapshot) -> StoreState:
    """Read a backend's state. An empty backend is treated as a new store.

    Raises:
        FormatError: the data was written by an older or newer version.
        CorruptionError: the row cannot be read.
        StorageError: the backend failed.
    """
    row = snapshot.get(META, STATE_KEY)
    state = StoreState() if row is None else decode_state(row)
    if state.format < FORMAT:
        raise FormatError(
            f"the store has data format {state.format} instead of {FORMAT}: start a"
            " server on it, or open it as a library, to convert it"
        )
    return state
