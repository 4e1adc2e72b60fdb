"""Reads a snapshot from a file, one batch at a time."""

from __future__ import annotations

from collections.abc import Iterator
from typing import BinaryIO

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Pair
from revstore.state.snapshot import format as layout
from revstore.state.snapshot.format import ChecksumVerifier
from revstore.state.snapshot.writer import batch_checksum

READ_BYTES = 1 << 20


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
        self.rows = 0
        """Number of rows returned so far."""
        self.batch_bytes = 0
        """Approximate size of the last batch."""

    def batches(self) -> Iterator[tuple[str, list[Pair]]]:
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
            if dict(metadata or {}).get(layout.CHECKSUM) != batch_checksum(batch):
                raise self._bad_batch("checksum mismatch")
            keyspaces, keys, values = batch.columns
            keyspace_ids = keyspaces.unique().to_pylist()
            if len(keyspace_ids) != 1 or any(
                column.null_count for column in batch.columns
            ):
                raise self._bad_batch("expected exactly one keyspace and no nulls")
            if not previous <= keyspace_ids[0] < len(names):
                raise self._bad_batch(f"unexpected keyspace {keyspace_ids[0]}")
            previous = keyspace_ids[0]
            pairs = list(zip(keys.to_pylist(), values.to_pylist(), strict=True))
            self.rows += len(pairs)
            self.batch_bytes = batch.nbytes
            yield names[keyspace_ids[0]], pairs

    def _bad_batch(self, reason: str) -> CorruptionError:
        return CorruptionError(f"bad snapshot batch after row {self.rows}: {reason}")

    def close(self) -> None:
        """Release Arrow's buffers; the file stays open."""
        self._stream.close()
