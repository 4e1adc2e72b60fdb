"""Writes a snapshot from a backend read view, holding one batch in memory at a time."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator
from io import BytesIO
from itertools import accumulate
from typing import Any

import google_crc32c

from revstore.interfaces.backend import Snapshot as Reader
from revstore.state.apply.cluster import CONF, decode_conf_state
from revstore.state.mvcc.checked_view import Columns, checked_view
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

    def read(keyspace: str) -> Iterator[Columns]:
        for keys, values in view.scan_columns(keyspace, SCAN_ROWS):
            # Rows are sent without checksums, so that older members can install them.
            yield keys, list(map(plain_state, values)) if keyspace == META else values

    yield from write_rows(read, header, compression)


def write_rows(
    read: Callable[[str], Iterable[Columns]],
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
            for keys, values in _batches(read(name)):
                rows += len(keys)
                batch = make_batch(schema, number, keys, values)
                stream.write_batch(batch, {layout.CHECKSUM: batch_checksum(batch)})
                chunk = sink.getvalue()
                sink.seek(0)
                sink.truncate()
                crc = google_crc32c.extend(crc, chunk)
                yield chunk
    chunk = sink.getvalue()
    yield chunk + layout.footer(rows, google_crc32c.extend(crc, chunk))


def _batches(chunks: Iterable[Columns]) -> Iterator[Columns]:
    """Yield runs of rows that exceed ``BATCH_BYTES`` by at most one row."""
    keys: list[bytes] = []
    values: list[bytes] = []
    size = 0
    for more_keys, more_values in chunks:
        keys += more_keys
        values += more_values
        size += sum(map(len, more_keys)) + sum(map(len, more_values))
        while size >= layout.BATCH_BYTES:
            end, taken = len(keys), size
            while (
                less := taken - len(keys[end - 1]) - len(values[end - 1])
            ) >= layout.BATCH_BYTES:
                end, taken = end - 1, less
            yield keys[:end], values[:end]
            keys, values, size = keys[end:], values[end:], size - taken
    if keys:
        yield keys, values


def make_schema(header: SnapshotHeader) -> Any:
    """Create the Arrow schema with the header in its metadata. Raises: ConfigError."""
    pa = layout.arrow()
    fields = [
        pa.field("keyspace", pa.uint8(), nullable=False),
        pa.field("key", pa.binary(), nullable=False),
        pa.field("value", pa.binary(), nullable=False),
    ]
    return pa.schema(fields, metadata={layout.METADATA: layout.encode_header(header)})


def make_batch(
    schema: Any, keyspace: int, keys: list[bytes], values: list[bytes]
) -> Any:
    """Build a record batch for one keyspace."""
    pa = layout.arrow()
    buffer = pa.py_buffer(bytes((keyspace,)) * len(keys))
    keyspaces = pa.Array.from_buffers(pa.uint8(), len(keys), [None, buffer])
    columns = [keyspaces, _binary_column(keys), _binary_column(values)]
    return pa.record_batch(columns, schema=schema)


def _binary_column(items: list[bytes]) -> Any:
    """Like ``pyarrow.array``, which copies the data again whenever its buffer grows."""
    pa = layout.arrow()
    offsets = array("i", accumulate(map(len, items), initial=0))
    buffers = [None, pa.py_buffer(offsets), pa.py_buffer(b"".join(items))]
    return pa.Array.from_buffers(pa.binary(), len(items), buffers)


def batch_checksum(batch: Any) -> bytes:
    """Return the CRC-32C of a batch's column buffers, as eight hex digits."""
    crc = 0
    for column in batch.columns:
        for buffer in column.buffers():
            if buffer is not None:
                crc = google_crc32c.extend(crc, buffer.to_pybytes())
    return b"%08x" % crc
