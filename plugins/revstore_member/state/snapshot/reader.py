"""Reads a snapshot from a file, one batch at a time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, BinaryIO

from revstore.errors import CorruptionError, StorageError
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch
from revstore_member.state.snapshot import format as layout
from revstore_member.state.snapshot.format import ChecksumVerifier
from revstore_member.state.snapshot.writer import make_schema

READ_BYTES = 1 << 20
_OFFSET_BYTES = 4


def verify_snapshot(file: BinaryIO) -> int:
    """Verify the checksum, rewind, and return the row count. Raises: StorageError."""
    verifier = ChecksumVerifier()
    try:
        file.seek(0)
        while chunk := file.read(READ_BYTES):
            verifier.feed(chunk)
        rows = verifier.finish()
        file.seek(0)
    except OSError as exc:
        raise StorageError(f"the snapshot cannot be read: {exc}") from exc
    return rows


class SnapshotReader:
    """Reads rows in order. Call ``verify_snapshot`` first: Arrow trusts its input."""

    def __init__(self, file: BinaryIO) -> None:
        """Read the header.

        Raises:
            ConfigError: pyarrow is not installed.
            CorruptionError: the file is not a snapshot.
            FormatError: the file was written by a newer version.
        """
        self._arrow = pa = layout.arrow()
        try:
            self._stream = pa.ipc.open_stream(file)
        except (pa.ArrowException, OSError) as exc:
            raise CorruptionError(f"this is not a snapshot: {exc}") from exc
        metadata = self._stream.schema.metadata or {}
        self.header = layout.decode_header(metadata.get(layout.METADATA, b""))
        if self._stream.schema.types != make_schema(self.header).types:
            raise CorruptionError("this is not a snapshot: it has other columns")
        self.rows = 0
        """Number of rows returned so far."""

    def batches(self) -> Iterator[tuple[str, RowBatch]]:
        """Yield (keyspace, non-empty rows) per batch. Raises: CorruptionError."""
        names, previous = self.header.keyspaces, 0
        while True:
            try:
                batch, metadata = self._stream.read_next_batch_with_custom_metadata()
                batch.validate(full=True)
            except StopIteration:
                return
            except (self._arrow.ArrowException, OSError) as exc:
                raise self._bad_batch(f"{exc}") from exc
            number, rows = self._unpack(batch, dict(metadata or {}))
            if not previous <= number < len(names):
                raise self._bad_batch(f"unexpected keyspace {number}")
            previous = number
            self.rows += len(rows)
            yield names[number], rows

    def _unpack(self, batch: Any, metadata: dict[bytes, bytes]) -> tuple[int, RowBatch]:
        """Verify a record batch; return its keyspace's number and its rows."""
        buffers = [
            buffer.to_pybytes() if buffer else b""
            for column in batch.columns
            for buffer in column.buffers()
        ]
        if metadata.get(layout.CHECKSUM) != layout.batch_checksum(buffers):
            raise self._bad_batch("checksum mismatch")
        # The first buffer of each column marks its nulls.
        _, numbers, _, key_offsets, keys, _, value_offsets, values = buffers
        count = batch.num_rows
        has_nulls = any(column.null_count for column in batch.columns)
        if not count or numbers[:count] != numbers[:1] * count or has_nulls:
            raise self._bad_batch("expected exactly one keyspace and no nulls")
        end = _OFFSET_BYTES * (count + 1)  # Arrow may pad a buffer.
        return numbers[0], RowBatch(
            Column(key_offsets[:end], keys), Column(value_offsets[:end], values)
        )

    def _bad_batch(self, reason: str) -> CorruptionError:
        return CorruptionError(f"bad snapshot batch after row {self.rows}: {reason}")

    def close(self) -> None:
        """Release Arrow's buffers; the file stays open."""
        self._stream.close()
