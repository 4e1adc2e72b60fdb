"""The META row, which describes the state of the other keyspaces.

Invariants:

1. The row is written in the same atomic batch as the effects that it describes.
2. An older format's row can be decoded, but gives no ledger, so no store can be built
   on it before ``migrations`` has run. Newer formats are rejected.
3. The row is JSON in every format, so that any version can read the format number. From
   format 3 on, its last field is the CRC-32C of everything before that field.
"""

from __future__ import annotations

import msgspec
from google_crc32c import extend

from revstore.errors import CorruptionError, FormatError
from revstore.interfaces.backend import Snapshot
from revstore.version import ROW_FORMAT
from revstore_member.state.mvcc.checks.checksums import Ledger
from revstore_member.state.mvcc.tables import META, REPLACED, ROW_KEYSPACES

FORMAT = ROW_FORMAT
PLAIN_FORMAT = 2
"""The same layout without checksums, in which snapshots carry their rows."""
PARKED_FORMAT = 4
"""The same layout with parked rows, which a program for format 3 would take for live."""
STATE_KEY = b"state"

_CRC_FIELD = b',"crc":"%08x"}'
_CRC_FIELD_BYTES = len(_CRC_FIELD % 0)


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
    ledger: Ledger | msgspec.UnsetType = msgspec.UNSET
    """Set by ``CheckedBackend`` when the row is stored."""


class _Version(msgspec.Struct):
    format: int
    ledger: msgspec.Raw = msgspec.Raw()
    crc: msgspec.Raw = msgspec.Raw()


class _Cursors(msgspec.Struct):
    unconverted: dict[str, msgspec.Raw] = {}


class _Conversion(msgspec.Struct):
    """The part of the row that shows an unfinished conversion to this format."""

    ledger: _Cursors | None = None


_decode = msgspec.json.Decoder(StoreState).decode
_decode_version = msgspec.json.Decoder(_Version).decode
_decode_conversion = msgspec.json.Decoder(_Conversion).decode


def encode_state(state: StoreState) -> bytes:
    """Encode the META row."""
    if state.ledger is not msgspec.UNSET and state.ledger.parked_rows:
        state = msgspec.structs.replace(state, format=PARKED_FORMAT)
    row = msgspec.json.encode(state)
    if state.format < FORMAT:
        return row
    return row[:-1] + _CRC_FIELD % int(extend(0, row[:-1]))


def plain_state(row: bytes) -> bytes:
    """Return a META row as it would be stored without checksums.

    Raises: the same errors as ``decode_state``.
    """
    state = decode_state(row)
    version = min(state.format, PLAIN_FORMAT)
    return encode_state(
        msgspec.structs.replace(state, format=version, ledger=msgspec.UNSET)
    )


def decode_state(row: bytes) -> StoreState:
    """Decode the META row.

    Raises:
        FormatError: the data was written by a newer version.
        CorruptionError: the row is invalid.
    """
    try:
        stored = _decode_version(row)
        version = stored.format
        # A single damaged field must not make the row pass for another format.
        if version in (FORMAT, PARKED_FORMAT) or stored.ledger or stored.crc:
            body = row[:-_CRC_FIELD_BYTES]
            if row[len(body) :] != _CRC_FIELD % extend(0, body):
                raise CorruptionError("the meta row does not match its checksum")
        if version > PARKED_FORMAT:
            raise FormatError(
                f"the store has data format {version}, but this version reads up to"
                f" {PARKED_FORMAT}: use the version that wrote it, or a newer one"
            )
        # Only the ledger tells the rest of the store about parked rows.
        return msgspec.structs.replace(_decode(row), format=min(version, FORMAT))
    except (msgspec.MsgspecError, UnicodeError) as exc:
        raise CorruptionError(f"meta row {row[:80]!r} cannot be read: {exc}") from exc


def read_state(snapshot: Snapshot) -> StoreState:
    """Read a backend's state. An empty backend is treated as a new store.

    Raises:
        FormatError: the data was written by a newer version.
        CorruptionError: the row cannot be read.
        StorageError: the backend failed.
    """
    row = snapshot.get(META, STATE_KEY)
    state = StoreState() if row is None else decode_state(row)
    return msgspec.structs.replace(state, ledger=msgspec.UNSET)


def oldest_format(snapshot: Snapshot) -> int:
    """Return the format of an engine's oldest rows. Raises: as ``read_ledger``."""
    return _examine(snapshot)[0]


def read_ledger(snapshot: Snapshot, sealed: bool = True) -> Ledger:
    """Read the ledger from an engine's view; ``sealed`` applies if there is none yet.

    Raises:
        CorruptionError: the META row is damaged or lost.
        FormatError: the data is not in the current format.
        StorageError: the backend failed.
    """
    version, ledger = _examine(snapshot)
    if version < FORMAT:
        raise FormatError(
            f"the store has rows in data format {version} instead of {FORMAT}: start a"
            " server on it, or open it as a library, to convert it"
        )
    if ledger is not msgspec.UNSET:
        return ledger
    return Ledger.of_empty_store(sealed)


def _examine(snapshot: Snapshot) -> tuple[int, Ledger | msgspec.UnsetType]:
    row = snapshot.get(META, STATE_KEY)
    if row is not None:
        state = decode_state(row)
        cursors = _decode_conversion(row).ledger
        is_plain = cursors is None or bool(cursors.unconverted)
        return min(state.format, PLAIN_FORMAT if is_plain else FORMAT), state.ledger
    names = (META, *ROW_KEYSPACES)
    used = [name for name in names if snapshot.scan_keys(name, b"", None, 1)]
    # In data format 2, REPLACED could be written before the first META row.
    if used not in ([], [REPLACED]):
        raise CorruptionError(f"the meta row is lost, but there are rows in {used}")
    return PLAIN_FORMAT if used else FORMAT, msgspec.UNSET
