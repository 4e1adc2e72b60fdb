"""Writes a snapshot from a backend read view, holding one batch in memory at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BytesIO
from typing import Any

import google_crc32c

from revstore.interfaces.backend import Pair
from revstore.interfaces.backend import Snapshot as Reader
from revstore.state.apply.cluster import CONF, decode_conf_state
from revstore.state.mvcc.checked_view import checked_view
from revstore.state.mvcc.meta_row import (
    STATE_KEY,
    StoreState,
    decode_state,
    plain_state,
)
from revstore.state.mvcc.tables import CLUSTER, META
from revstore.state.snapshot import format as layout
from revstore.state.snapshot.format import SnapshotHeader
from revstore.types import ConfState
from revstore.version import ETCD_API_VERSION

SCAN_ROWS = 64
"""Number of rows read at a time; about 100 MB with maximum-size values."""


def describe(reader: Reader, cluster_id: int, member_id: int) -> SnapshotHeader:
    """Build the snapshot header for a read view. Raises: StorageError."""
    reader = checked_view(reader)
    row = reader.get(META, STATE_KEY)
    state = StoreState() if row is None else decode_state(row)
    conf = reader.get(CLUSTER, CONF)
    return SnapshotHeader(
        version=ETCD_API_VERSION,
        cluster_id=cluster_id,
        member_id=member_id,
        index=state.applied_index,
        term=state.applied_term,
        conf_state=ConfState() if conf is None else decode_conf_state(conf),
        revision=state.revision,
        compact_revision=state.compact_revision,
    )


def write_snapshot(
    reader: Reader, header: SnapshotHeader, compression: str | None = "lz4"
) -> Iterator[bytes]:
    """Yield a snapshot in non-empty chunks.

    Raises:
        ConfigError: pyarrow is not installed.
        CorruptionError: a row is damaged or missing; the snapshot gets no footer.
        StorageError: the backend failed.
    """
    view = checked_view(reader)

    def read(keyspace: str) -> Iterator[list[Pair]]:
        for pairs in view.scan(keyspace, b"", None, chunk=SCAN_ROWS):
            # Rows are sent without checksums, so that older members can install them.
            is_meta = keyspace == META
            yield [(key, plain_state(row)) for key, row in pairs] if is_meta else pairs

    yield from write_rows(read, header, compression)


def write_rows(
    read: Callable[[str], Iterable[list[Pair]]],
    header: SnapshotHeader,
    compression: str | None,
) -> Iterator[bytes]:
    """Like ``write_snapshot``, for the rows that ``read`` returns for each keyspace."""
    pa = layout.arrow()
    schema, sink = make_schema(header), BytesIO()
    options = pa.ipc.IpcWriteOptions(compression=compression, use_threads=False)
    crc = rows = 0
    with pa.ipc.new_stream(sink, schema, options=options) as stream:
        for number, name in enumerate(header.keyspaces):
            for pairs in _batches(read(name)):
                rows += len(pairs)
                batch = make_batch(schema, number, pairs)
                stream.write_batch(batch, {layout.CHECKSUM: batch_checksum(batch)})
                chunk = sink.getvalue()
                sink.seek(0)
                sink.truncate()
                crc = google_crc32c.extend(crc, chunk)
                yield chunk
    chunk = sink.getvalue()
    yield chunk + layout.footer(rows, google_crc32c.extend(crc, chunk))


def _batches(chunks: Iterable[list[Pair]]) -> Iterator[list[Pair]]:
    """Yield lists of rows that exceed ``BATCH_BYTES`` by at most one row."""
    batch: list[Pair] = []
    size = 0
    for pairs in chunks:
        for pair in pairs:
            batch.append(pair)
            size += len(pair[0]) + len(pair[1])
            if size >= layout.BATCH_BYTES:
                yield batch
                batch, size = [], 0
    if batch:
        yield batch


def make_schema(header: SnapshotHeader) -> Any:
    """Create the Arrow schema with the header in its metadata. Raises: ConfigError."""
    pa = layout.arrow()
    fields = [
        pa.field("keyspace", pa.uint8(), nullable=False),
        pa.field("key", pa.binary(), nullable=False),
        pa.field("value", pa.binary(), nullable=False),
    ]
    return pa.schema(fields, metadata={layout.METADATA: layout.encode_header(header)})


def make_batch(schema: Any, keyspace: int, pairs: Sequence[Pair]) -> Any:
    """Build a record batch for one keyspace."""
    pa = layout.arrow()
    buffer = pa.py_buffer(bytes((keyspace,)) * len(pairs))
    keyspaces = pa.Array.from_buffers(pa.uint8(), len(pairs), [None, buffer])
    keys = pa.array([key for key, _ in pairs], pa.binary())
    values = pa.array([value for _, value in pairs], pa.binary())
    return pa.record_batch([keyspaces, keys, values], schema=schema)


def batch_checksum(batch: Any) -> bytes:
    """Return the CRC-32C of a batch's column buffers, as eight hex digits."""
    crc = 0
    for column in batch.columns:
        for buffer in column.buffers():
            if buffer is not None:
                crc = google_crc32c.extend(crc, buffer.to_pybytes())
    return b"%08x" % crc
