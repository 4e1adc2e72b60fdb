"""Writes a snapshot from a backend read view, holding one batch in memory at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from io import BytesIO
from itertools import chain
from typing import Any

import google_crc32c

from revstore.interfaces.backend import Snapshot as Reader
from revstore.types import ConfState
from revstore.version import ETCD_API_VERSION
from revstore_member.state.apply.cluster import CONF, decode_conf_state
from revstore_member.state.mvcc.bulk.batches import RowBatch, scan_batches
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.rows.meta_row import (
    STATE_KEY,
    StoreState,
    decode_state,
    plain_state,
)
from revstore_member.state.mvcc.tables import CLUSTER, META
from revstore_member.state.snapshot import format as layout
from revstore_member.state.snapshot.format import SnapshotHeader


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

    def read(keyspace: str) -> Iterator[RowBatch]:
        batches = scan_batches(view, keyspace, bytes_max=layout.BATCH_BYTES)
        return map(_without_ledger, batches) if keyspace == META else batches

    yield from write_rows(read, header, compression)


def write_rows(
    read: Callable[[str], Iterable[RowBatch]],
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
            for batch in read(name):
                rows += len(batch)
                record_batch, checksum = make_batch(schema, number, batch)
                stream.write_batch(record_batch, {layout.CHECKSUM: checksum})
                chunk = sink.getvalue()
                sink.seek(0)
                sink.truncate()
                crc = google_crc32c.extend(crc, chunk)
                yield chunk
    chunk = sink.getvalue()
    yield chunk + layout.footer(rows, google_crc32c.extend(crc, chunk))


def _without_ledger(meta: RowBatch) -> RowBatch:
    """Rows are sent without checksums, which depend on the receiver's engine."""
    return RowBatch.of([(key, plain_state(row)) for key, row in meta.pairs()])


def make_schema(header: SnapshotHeader) -> Any:
    """Create the Arrow schema with the header in its metadata. Raises: ConfigError."""
    pa = layout.arrow()
    fields = [
        pa.field("keyspace", pa.uint8(), nullable=False),
        pa.field("key", pa.binary(), nullable=False),
        pa.field("value", pa.binary(), nullable=False),
    ]
    return pa.schema(fields, metadata={layout.METADATA: layout.encode_header(header)})


def make_batch(schema: Any, keyspace: int, rows: RowBatch) -> tuple[Any, bytes]:
    """Return a record batch that shares the rows' buffers, and its checksum."""
    pa = layout.arrow()
    columns = [
        [bytes((keyspace,)) * len(rows)],
        [rows.keys.offsets, rows.keys.data],
        [rows.values.offsets, rows.values.data],
    ]
    arrays = [
        pa.Array.from_buffers(kind, len(rows), [None, *map(pa.py_buffer, buffers)])
        for kind, buffers in zip(schema.types, columns, strict=True)
    ]
    checksum = layout.batch_checksum(chain.from_iterable(columns))
    return pa.record_batch(arrays, schema=schema), checksum
