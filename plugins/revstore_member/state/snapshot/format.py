"""The snapshot format: an Arrow IPC stream plus a footer (docs/design/snapshots.md).

Invariants:

1. The footer's checksum is verified before Arrow parses anything. Each batch has its
   own checksum, which is verified when its rows are used.
2. The header (applied index, membership) describes exactly the state in the snapshot.
3. pyarrow is imported lazily: it is slow to load and a single member does not need it.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from importlib.util import find_spec
from struct import Struct
from types import ModuleType

import google_crc32c
import msgspec

from revstore.common.extras import arrow_obstacle, install_hint
from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore.types import ConfState, SnapshotMeta
from revstore_member.state.mvcc.tables import KEYSPACES, META

FORMAT = 1
MAGIC = b"RVSTSNAP"
METADATA = b"revstore"
"""Schema metadata key for the header."""
CHECKSUM = b"crc32c"
"""Batch metadata key for the checksum."""
BATCH_BYTES = 1 << 20
"""Target size of a batch's keys and values."""
KEYSPACE_ORDER: tuple[str, ...] = (*(name for name in KEYSPACES if name != META), META)

_FOOTER = Struct(">8sQI")
FOOTER_BYTES = _FOOTER.size
CRC_BYTES = 4


class SnapshotHeader(msgspec.Struct, frozen=True, kw_only=True):
    """Snapshot metadata."""

    format: int = FORMAT
    version: str
    """The writer's API version."""
    cluster_id: int
    member_id: int
    """The writer's member ID."""
    index: int
    """Index of the last entry in the snapshot."""
    term: int
    conf_state: ConfState
    revision: int
    compact_revision: int
    keyspaces: tuple[str, ...] = KEYSPACE_ORDER

    @property
    def meta(self) -> SnapshotMeta:
        """The snapshot's index, term and membership."""
        return SnapshotMeta(self.index, self.term, self.conf_state)


ARROW_MISSING = "a multi-member cluster needs pyarrow for snapshots"


def _arrow_missing() -> ConfigError:
    return ConfigError(f"{ARROW_MISSING}; install it with: {install_hint('arrow')}")


def _check_processor() -> None:
    if obstacle := arrow_obstacle():
        raise ConfigError(
            f"snapshots, which a cluster needs, cannot be used: {obstacle}"
        )


def require_arrow() -> None:
    """Raise ConfigError if pyarrow cannot be used, without importing it."""
    if find_spec("pyarrow") is None:
        raise _arrow_missing()
    _check_processor()


def arrow() -> ModuleType:
    """Import pyarrow. Raises: ConfigError."""
    _check_processor()
    try:
        import pyarrow
        import pyarrow.ipc
    except ImportError as exc:
        raise _arrow_missing() from exc
    module: ModuleType = pyarrow
    return module


def encode_header(header: SnapshotHeader) -> bytes:
    """Encode a header."""
    return msgspec.json.encode(header)


class _Version(msgspec.Struct):
    format: int
    version: str


def decode_header(data: bytes) -> SnapshotHeader:
    """Decode a header. Raises: CorruptionError, or FormatError if it is too new."""
    try:
        stored = msgspec.json.decode(data, type=_Version)
        if stored.format > FORMAT:
            raise FormatError(
                f"snapshot format {stored.format} is newer than {FORMAT}; run the "
                f"same version on all members (written by version {stored.version})"
            )
        header = msgspec.json.decode(data, type=SnapshotHeader)
    except msgspec.MsgspecError as exc:
        raise CorruptionError(f"the snapshot's header cannot be read: {exc}") from exc
    unknown = [name for name in header.keyspaces if name not in KEYSPACE_ORDER]
    if unknown:
        raise FormatError(
            f"the snapshot has unknown keyspaces {unknown}; "
            f"run the same version on all members (written by version {header.version})"
        )
    return header


def batch_checksum(buffers: Iterable[bytes]) -> bytes:
    """Return the CRC-32C of a batch's column buffers, as eight hex digits."""
    return b"%08x" % reduce(google_crc32c.extend, buffers, 0)


def footer(rows: int, crc: int) -> bytes:
    """Return the footer for an Arrow stream with this checksum."""
    start = _FOOTER.pack(MAGIC, rows, 0)[:-CRC_BYTES]
    end: int = google_crc32c.extend(crc, start)
    return start + end.to_bytes(CRC_BYTES, "big")


class ChecksumVerifier:
    """Verifies a snapshot's checksum incrementally (invariant 1)."""

    def __init__(self) -> None:
        self._crc = 0
        self._tail = b""
        self.size = 0

    def feed(self, chunk: bytes) -> None:
        """Add a chunk, holding back the bytes that may turn out to be the footer."""
        self.size += len(chunk)
        data = self._tail + chunk
        self._crc = google_crc32c.extend(self._crc, data[:-FOOTER_BYTES])
        self._tail = data[-FOOTER_BYTES:]

    def finish(self) -> int:
        """Verify the footer and return the row count. Raises: CorruptionError."""
        if not self._tail.startswith(MAGIC) or len(self._tail) < FOOTER_BYTES:
            raise CorruptionError(f"the snapshot is truncated after {self.size} bytes")
        _, rows, crc = _FOOTER.unpack(self._tail)
        actual_crc = google_crc32c.extend(self._crc, self._tail[:-CRC_BYTES])
        if crc != actual_crc:
            raise CorruptionError(
                f"the snapshot ({self.size} bytes) is corrupt: checksum is "
                f"{actual_crc:08x}, expected {crc:08x}"
            )
        return int(rows)
