"""Reads backups in the format ``RVSTDUMP``, as if they were etcd's.

A dump holds the rows of every keyspace in data format 1. Numbers are big endian::

    file      "RVSTDUMP", frames, optionally the SHA-256 of everything before it
    frame     kind (1), length (4), payload, CRC-32C of these three (4)
    HEADER    JSON with ``format`` and ``keyspaces``; the first frame
    ROWS      index into ``keyspaces`` (1), then rows: key length (4), value length (4),
              key, value
    END       number of rows (8)
    PADDING   zeros up to a multiple of 512 bytes

The ``log`` keyspace is already etcd's ``key`` bucket. The indexes are not read, because
loading the history rebuilds them.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import google_crc32c
import msgspec

from revstore.common.closing import Closing
from revstore.errors import CorruptionError, FormatError, StorageError
from revstore.interfaces.backend import Pair
from revstore_member.backup.schema import KEY, system_buckets
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, StoreState, decode_state
from revstore_member.state.mvcc.tables import META

_MAGIC = b"RVSTDUMP"
_HISTORY = "log"
_ROWS, _END = 2, 3
_FRAME = struct.Struct(">BI")
_LENGTHS = struct.Struct(">II")
_CRC_BYTES = 4


class _Header(msgspec.Struct):
    format: int
    keyspaces: list[str]


def is_dump(path: Path) -> bool:
    """Return True if the file starts like a dump. Raises: StorageError."""
    try:
        with path.open("rb") as file:
            return file.read(len(_MAGIC)) == _MAGIC
    except OSError as exc:
        raise StorageError(f"the snapshot {path} cannot be read: {exc}") from exc


class DumpFile(Closing):
    """An open dump with the reading methods of ``BoltFile``; a context manager."""

    is_from_etcd = False

    def __init__(self, path: Path, size_bytes: int) -> None:
        """Check every frame in the first ``size_bytes`` of the file.

        Raises:
            CorruptionError: the file is truncated or corrupt.
            FormatError: the dump has an unknown format number.
            StorageError: the file cannot be read.
        """
        self._path = path
        self.size_bytes = size_bytes
        self._offsets: dict[str, list[int]] = {}
        """The positions of each keyspace's frames."""
        try:
            self._file = path.open("rb")
        except OSError as exc:
            raise StorageError(f"{path} cannot be opened: {exc}") from exc
        try:
            self._index_frames()
            self._buckets = system_buckets(cast("StoreView", _DumpView(self)))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the file; idempotent."""
        self._file.close()

    @property
    def buckets(self) -> list[bytes]:
        """The bucket names, sorted."""
        return sorted([KEY, *self._buckets])

    def rows(self, bucket: bytes) -> Iterator[list[Pair]]:
        """See ``BoltFile.rows``."""
        if bucket == KEY:
            yield from self.keyspace_rows(_HISTORY)
        elif rows := self._buckets.get(bucket):
            yield rows

    def batches(self, bucket: bytes) -> Iterator[RowBatch]:
        """See ``BoltFile.batches``."""
        return map(RowBatch.of, self.rows(bucket))

    def keyspace_rows(self, keyspace: str) -> Iterator[list[Pair]]:
        """Yield a keyspace's rows as they are stored, one frame at a time."""
        for offset in self._offsets.get(keyspace, ()):
            yield self._split_rows(offset, self._read_frame(offset)[1])

    def _index_frames(self) -> None:
        frames = self._frames()
        offset, _, payload = next(frames)
        keyspaces = self._decode_header(offset, payload).keyspaces
        count = 0
        for offset, kind, payload in frames:
            if kind == _END and payload == count.to_bytes(8, "big"):
                return
            if kind != _ROWS or len(payload) < 2 or payload[0] >= len(keyspaces):
                raise self._corrupt(offset, "a frame is missing or out of place")
            self._offsets.setdefault(keyspaces[payload[0]], []).append(offset)
            count += len(self._split_rows(offset, payload))

    def _frames(self) -> Iterator[tuple[int, int, bytes]]:
        """Yield (offset, kind, payload); reading past the end is an error."""
        offset = len(_MAGIC)
        while True:
            kind, payload = self._read_frame(offset)
            yield offset, kind, payload
            offset += _FRAME.size + len(payload) + _CRC_BYTES

    def _decode_header(self, offset: int, payload: bytes) -> _Header:
        try:
            header = msgspec.json.decode(payload, type=_Header)
        except msgspec.MsgspecError as exc:
            raise self._corrupt(offset, f"the header is invalid: {exc}") from exc
        if header.format != 1:
            raise FormatError(f"{self._path} has unknown dump format {header.format}")
        return header

    def _read_frame(self, offset: int) -> tuple[int, bytes]:
        head = self._read(offset, _FRAME.size)
        kind, length = _FRAME.unpack(head)
        body = self._read(offset + _FRAME.size, length + _CRC_BYTES)
        payload, crc = body[:length], int.from_bytes(body[length:], "big")
        if google_crc32c.extend(google_crc32c.value(head), payload) != crc:
            raise self._corrupt(offset, "the checksum does not match")
        return kind, payload

    def _read(self, offset: int, size: int) -> bytes:
        try:
            self._file.seek(offset)
            # A corrupt length must not allocate more than the file has.
            data = self._file.read(size) if offset + size <= self.size_bytes else b""
        except OSError as exc:
            raise StorageError(f"{self._path} cannot be read: {exc}") from exc
        if len(data) < size:
            raise CorruptionError(
                f"{self._path} is truncated: it ends inside the frame at byte "
                f"{offset}; copy it again"
            )
        return data

    def _split_rows(self, offset: int, payload: bytes) -> list[Pair]:
        rows = []
        end = 1
        while end + _LENGTHS.size <= len(payload):
            key_bytes, value_bytes = _LENGTHS.unpack_from(payload, end)
            key_at = end + _LENGTHS.size
            value_at = key_at + key_bytes
            end = value_at + value_bytes
            rows.append((payload[key_at:value_at], payload[value_at:end]))
        if end != len(payload):
            raise self._corrupt(offset, "a row is incomplete")
        return rows

    def _corrupt(self, offset: int, reason: str) -> CorruptionError:
        return CorruptionError(
            f"{self._path} is corrupt at byte {offset}: {reason}; copy it again, or "
            "use another backup"
        )


class _DumpView:
    """The part of ``StoreView`` that ``system_buckets`` uses."""

    def __init__(self, dump: DumpFile) -> None:
        self.system = _DumpTables(dump)
        row = self.system.get(META, STATE_KEY)
        self.state = StoreState() if row is None else decode_state(row)
        self.applied_index = self.state.applied_index


class _DumpTables:
    """The reads of ``SystemTables``."""

    def __init__(self, dump: DumpFile) -> None:
        self._dump = dump

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return dict(self.scan(keyspace, key, key + b"\x00")).get(key)

    def scan(
        self, keyspace: str, lo: bytes = b"", hi: bytes | None = None
    ) -> list[Pair]:
        return [
            (key, value)
            for rows in self._dump.keyspace_rows(keyspace)
            for key, value in rows
            if lo <= key and (hi is None or key < hi)
        ]
