"""Reads a snapshot from a file.

Invariants:

1. Call ``check_whole`` first: Arrow must only read bytes whose checksum was verified.
2. Memory is limited to one batch.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, BinaryIO

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Pair
from revstore.state.snapshot import format as layout
from revstore.state.snapshot.format import Checker, SnapshotHeader
from revstore.state.snapshot.writer import checksum_of

PIECE_BYTES = 1 << 20


def check_whole(file: BinaryIO) -> int:
    """Verify the checksum of a snapshot; return the number of rows.

    Afterwards the file is at its start again.

    Raises:
        CorruptionError: it is truncated or damaged.
        StorageError: it cannot be read.
    """
    checker = Checker()
    try:
        file.seek(0)
        while piece := file.read(PIECE_BYTES):
            checker.feed(piece)
        rows = checker.finish()
        file.seek(0)
    except OSError as exc:
        raise StorageError(f"the snapshot cannot be read: {exc}") from exc
    return rows


class SnapshotReader:
    """Reads the rows of a snapshot in order, after ``check_whole``."""

    def __init__(self, file: BinaryIO) -> None:
        """Read the header.

        Raises:
            ConfigError: pyarrow is not installed.
            CorruptionError: the file is not a snapshot.
            FormatError: a newer revstore wrote it.
        """
        self._arrow = pa = layout.arrow()
        try:
            self._stream = pa.ipc.open_stream(file)
        except (pa.ArrowException, OSError) as exc:
            raise CorruptionError(f"this is not a snapshot: {exc}") from exc
        metadata = self._stream.schema.metadata or {}
        self.header: SnapshotHeader = layout.decode_header(
            metadata.get(layout.METADATA, b"")
        )
        self.rows = 0
        """Number of rows returned so far."""
        self.batch_bytes = 0
        """Approximate size of the last batch."""

    def batches(self) -> Iterator[tuple[str, list[Pair]]]:
        """Yield (keyspace, rows) for each batch; ``rows`` is never empty.

        Raises:
            CorruptionError: the file has changed since ``check_whole``, or its writer
                has made an error.
        """
        names = self.header.keyspaces
        last = 0
        while (item := self._next()) is not None:
            batch, metadata = item
            if metadata.get(layout.CHECKSUM) != b"%08x" % checksum_of(batch):
                raise CorruptionError(
                    f"the checksum of the batch behind row {self.rows} does not match"
                )
            number, pairs = self._rows_of(batch)
            if number >= len(names) or number < last:
                raise CorruptionError(
                    f"the batch behind row {self.rows} is of keyspace {number}, where "
                    f"{last} to {len(names) - 1} are possible"
                )
            last = number
            self.rows += len(pairs)
            self.batch_bytes = batch.nbytes
            yield names[number], pairs

    def _next(self) -> tuple[Any, dict[bytes, bytes]] | None:
        pa = self._arrow
        try:
            batch, metadata = self._stream.read_next_batch_with_custom_metadata()
            batch.validate(full=True)
        except StopIteration:
            return None
        except (pa.ArrowException, OSError) as exc:
            raise CorruptionError(
                f"the batch behind row {self.rows} cannot be read: {exc}"
            ) from exc
        return batch, dict(metadata or {})

    def _rows_of(self, batch: Any) -> tuple[int, list[Pair]]:
        numbers, keys, values = batch.columns
        distinct = numbers.unique().to_pylist()
        if (
            len(distinct) != 1
            or None in distinct
            or keys.null_count
            or values.null_count
        ):
            raise CorruptionError(
                f"the batch behind row {self.rows} is not of one keyspace"
            )
        pairs = list(zip(keys.to_pylist(), values.to_pylist(), strict=True))
        return distinct[0], pairs

    def close(self) -> None:
        """Release Arrow's buffers; the file stays open."""
        self._stream.close()
