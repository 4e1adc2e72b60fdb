"""The format of snapshots: an Arrow IPC stream, followed by a footer.

::

    schema      keyspace uint8, key binary, value binary, none of them null; metadata
                "revstore": the JSON of a ``SnapshotHeader``
    batches     rows of one keyspace each, about 1 MiB; metadata "crc32c" of each: the
                checksum of its columns' buffers, eight hexadecimal digits
    end         Arrow's end-of-stream marker
    footer      magic (8)  rows (8)  CRC-32C of all bytes before it (4), big endian

Keyspaces are in the order of the header, META last, and their rows are sorted. Any
Arrow reader can read the file, because it stops at the end-of-stream marker.

Invariants:

1. The footer's checksum is verified before Arrow reads any of the bytes. The checksum
   of a batch is verified when its rows are used.
2. The header (applied index, membership) describes exactly the state in the snapshot.
3. pyarrow is imported only when it is needed, because the import is slow and a single
   member does not need it.
"""

from __future__ import annotations

from importlib.util import find_spec
from struct import Struct
from types import ModuleType

import google_crc32c
import msgspec

from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore.state.mvcc.tables import KEYSPACES, META
from revstore.types import ConfState, SnapshotMeta

FORMAT = 1
MAGIC = b"RVSTSNAP"
METADATA = b"revstore"
"""Key of the header in the schema's metadata."""
CHECKSUM = b"crc32c"
"""Key of a batch's checksum in its metadata."""
BATCH_BYTES = 1 << 20
"""Size of keys and values at which a batch ends."""
SPACES: tuple[str, ...] = (*(name for name in KEYSPACES if name != META), META)
"""The keyspaces in the order in which they are sent."""

_FOOTER = Struct(">8sQI")
FOOTER_BYTES = _FOOTER.size
CRC_BYTES = 4


class SnapshotHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Metadata of a snapshot."""

    format: int = FORMAT
    version: str
    """API version of the member that wrote the snapshot."""
    cluster_id: int
    member_id: int
    """Id of the member that wrote the snapshot."""
    index: int
    """Index of the last entry in the snapshot."""
    term: int
    conf_state: ConfState
    revision: int
    compact_revision: int
    keyspaces: tuple[str, ...] = SPACES

    @property
    def meta(self) -> SnapshotMeta:
        """Index, term and membership of the snapshot."""
        return SnapshotMeta(self.index, self.term, self.conf_state)


MISSING = (
    "a cluster of several members needs pyarrow for its snapshots; install it with: "
    "pip install 'revstore[arrow]'"
)


def require_arrow() -> None:
    """Check that pyarrow is installed, without importing it (invariant 3).

    Raises:
        ConfigError: it is not installed.
    """
    if find_spec("pyarrow") is None:
        raise ConfigError(MISSING)


def arrow() -> ModuleType:
    """Import pyarrow.

    Raises:
        ConfigError: it is not installed.
    """
    try:
        import pyarrow
        import pyarrow.ipc
    except ImportError as exc:
        raise ConfigError(MISSING) from exc
    module: ModuleType = pyarrow
    return module


def encode_header(header: SnapshotHeader) -> bytes:
    """Encode a header."""
    return msgspec.json.encode(header)


class _Version(msgspec.Struct):
    format: int
    version: str


def decode_header(data: bytes) -> SnapshotHeader:
    """Decode the header of a snapshot.

    Raises:
        CorruptionError: it cannot be read.
        FormatError: a newer revstore wrote it.
    """
    try:
        written = msgspec.json.decode(data, type=_Version)
        if written.format > FORMAT:
            raise FormatError(
                f"the snapshot has format {written.format}, this member reads up to "
                f"{FORMAT}; run the same version on all members ({written.version} "
                "wrote it)"
            )
        header = msgspec.json.decode(data, type=SnapshotHeader)
    except msgspec.MsgspecError as exc:
        raise CorruptionError(f"the snapshot's header cannot be read: {exc}") from exc
    unknown = [name for name in header.keyspaces if name not in SPACES]
    if unknown:
        raise FormatError(
            f"the snapshot has keyspaces that this member does not know: {unknown}; "
            f"run the same version on all members ({header.version} wrote it)"
        )
    return header


def footer(rows: int, crc: int) -> bytes:
    """Return the footer for an Arrow stream with this checksum."""
    start = _FOOTER.pack(MAGIC, rows, 0)[:-CRC_BYTES]
    end: int = google_crc32c.extend(crc, start)
    return start + end.to_bytes(CRC_BYTES, "big")


class Checker:
    """Verifies the checksum of a snapshot that arrives in pieces (invariant 1)."""

    def __init__(self) -> None:
        self._crc = 0
        self._tail = b""
        self.bytes = 0
        """Number of bytes so far."""

    def feed(self, piece: bytes) -> None:
        """Add the next bytes."""
        self.bytes += len(piece)
        if len(piece) >= FOOTER_BYTES:
            self._crc = google_crc32c.extend(self._crc, self._tail)
            self._crc = google_crc32c.extend(self._crc, bytes(piece[:-FOOTER_BYTES]))
            self._tail = bytes(piece[-FOOTER_BYTES:])
            return
        both = self._tail + piece
        self._crc = google_crc32c.extend(self._crc, both[:-FOOTER_BYTES])
        self._tail = both[-FOOTER_BYTES:]

    def finish(self) -> int:
        """Verify the footer after the last piece; return the number of rows.

        Raises:
            CorruptionError: the snapshot is truncated or damaged.
        """
        if not self._tail.startswith(MAGIC) or len(self._tail) < FOOTER_BYTES:
            raise CorruptionError(
                f"the snapshot is truncated: its {self.bytes} bytes end without a "
                "footer"
            )
        _, rows, crc = _FOOTER.unpack(self._tail)
        actual_crc = google_crc32c.extend(self._crc, self._tail[:-CRC_BYTES])
        if crc != actual_crc:
            raise CorruptionError(
                f"the snapshot of {self.bytes} bytes is damaged: its checksum is "
                f"{actual_crc:08x} instead of {crc:08x}"
            )
        count: int = rows
        return count
