"""Converts data format 1, which stored each value twice, to format 2.

Format 1 kept every change and its row in ``log``, keyed as in etcd's ``key`` bucket.
``index``, keyed as in VERSIONS, pointed to the row that each change replaced. Its
values were two varints: the replaced row's main revision (or 0), and sub * 2 +
tombstone.

Invariants:

1. The old keyspaces are not changed until the last batch, which deletes them and sets
   the new format. An interrupted conversion restarts from scratch.
2. Only one batch is held in memory at a time.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability, Pair, Snapshot, WriteBatch
from revstore.proto.varint import read_varint, varint
from revstore_member.state.migrations import OnBatch
from revstore_member.state.migrations.old_rows import count_rows, open_view
from revstore_member.state.migrations.progress import ProgressLog
from revstore_member.state.mvcc.rows.changes import (
    FIRST_PUT,
    INDEX_EVERY,
    deletion_value,
    put_value,
)
from revstore_member.state.mvcc.rows.meta_row import (
    PLAIN_FORMAT,
    STATE_KEY,
    StoreState,
    encode_state,
    read_state,
)
from revstore_member.state.mvcc.rows.records import decode_key, decode_version
from revstore_member.state.mvcc.tables import (
    CHANGES,
    FORMAT_1_INDEX,
    FORMAT_1_LOG,
    META,
    REPLACED,
    VERSIONS,
    deletion_key,
    log_key,
    put_key,
    split_log_key,
    version_key,
)

BATCH_ROWS = 10_000
BATCH_BYTES = 4 << 20
_CHUNK = 64


def convert(engine: Backend, on_batch: OnBatch) -> None:
    """Convert a store. Raises: CorruptionError, StorageError."""
    with engine.snapshot() as snapshot:
        state = read_state(snapshot)
    convert_rows(engine, state, on_batch)


def convert_rows(backend: Backend, state: StoreState, on_batch: OnBatch) -> None:
    """Convert the rows that ``state`` describes, and then write it.

    Raises:
        CorruptionError: the data is inconsistent.
        StorageError: the backend failed.
    """
    progress = ProgressLog("rows", on_batch)
    with open_view(backend) as view:
        progress.begin("rewriting the history", count_rows(view, FORMAT_1_LOG, b""))
    level = min(Durability.ORDERED, backend.capabilities.durability_max)
    cleanup_batch = WriteBatch()
    for keyspace in (CHANGES, REPLACED, VERSIONS):
        # Delete any rows left over from an interrupted conversion.
        cleanup_batch.delete_range(keyspace, b"", None)
    backend.write(cleanup_batch, level)
    start: bytes | None = b""
    while start is not None:
        # A view that stayed open would keep the engine from reusing pages.
        with open_view(backend) as view:
            batch, rows, start = _next_batch(view, start, state.finished)
        backend.write(batch, level)
        progress.add(rows)
    final_batch = WriteBatch()
    for keyspace in (FORMAT_1_LOG, FORMAT_1_INDEX):
        final_batch.delete_range(keyspace, b"", None)
    converted = msgspec.structs.replace(state, format=PLAIN_FORMAT)
    final_batch.put(META, STATE_KEY, encode_state(converted))
    backend.write(
        final_batch, min(Durability.SYNC, backend.capabilities.durability_max)
    )


def _next_batch(
    snapshot: Snapshot, start: bytes, finished: int
) -> tuple[WriteBatch, int, bytes | None]:
    """Return a batch, the number of log rows that it converts, and where to go on."""
    batch = WriteBatch()
    rows = size = 0
    for pairs in snapshot.scan(FORMAT_1_LOG, start, None, chunk=_CHUNK):
        rows += len(pairs)
        size += _convert(snapshot, pairs, finished, batch)
        if rows >= BATCH_ROWS or size >= BATCH_BYTES:
            return batch, rows, pairs[-1][0] + b"\0"
    return batch, rows, None


def _convert(
    snapshot: Snapshot, pairs: list[Pair], finished: int, batch: WriteBatch
) -> int:
    """Convert a chunk of the old log; return its approximate size in bytes.

    Rows replaced at or before revision ``finished`` have already been compacted.
    """
    changes = batch.keyspace(CHANGES).puts
    replaced = batch.keyspace(REPLACED).puts
    versions = batch.keyspace(VERSIONS).puts
    keys = [decode_key(row) for _, row in pairs]
    positions = [split_log_key(row_key) for row_key, _ in pairs]
    previous_rows = _replaced_rows(
        snapshot, keys, [index[0] for index in positions], finished
    )
    size = 0
    for key, (main, sub, deleted), (_, row), (pred, prev_row) in zip(
        keys, positions, pairs, previous_rows, strict=True
    ):
        indexed = deleted or (pred and not decode_version(row) % INDEX_EVERY)
        if main > finished and indexed:
            versions.append((version_key(key, main), b""))
        if prev_row is not None:
            replaced.append((put_key(main, key), prev_row))
            size += len(prev_row)
        value = FIRST_PUT
        if deleted:
            changes.append((deletion_key(main, sub), deletion_value(varint(pred), key)))
            continue
        if pred or sub:
            value = put_value(varint(pred), sub, bool(main > finished and indexed))
        changes.append((put_key(main, key), value))
    return size


def _replaced_rows(
    snapshot: Snapshot, keys: Sequence[bytes], revisions: Sequence[int], finished: int
) -> list[tuple[int, bytes | None]]:
    """Return the (revision, row) that each change replaced.

    Raises:
        CorruptionError: a change is missing from the index.
    """
    row_keys = [
        version_key(key, main) for key, main in zip(keys, revisions, strict=True)
    ]
    preds: list[int] = []
    for key, main, value in zip(
        keys, revisions, snapshot.get_many(FORMAT_1_INDEX, row_keys), strict=True
    ):
        if value is None:
            raise CorruptionError(
                f"{key!r} at revision {main} is in the log but not in the index"
            )
        preds.append(read_varint(value, 0)[0] if main > finished else 0)
    results: list[tuple[int, bytes | None]] = [(pred, None) for pred in preds]
    with_pred = [index for index, pred in enumerate(preds) if pred]
    values = snapshot.get_many(
        FORMAT_1_INDEX, [version_key(keys[index], preds[index]) for index in with_pred]
    )
    # A compaction in progress may have deleted some of them.
    surviving = [
        (index, log_key(preds[index], _decode_sub(value), False))
        for index, value in zip(with_pred, values, strict=True)
        if value is not None
    ]
    rows = snapshot.get_many(FORMAT_1_LOG, [row_key for _, row_key in surviving])
    for (index, _), row in zip(surviving, rows, strict=True):
        results[index] = preds[index], row
    return results


def _decode_sub(value: bytes) -> int:
    """Return the sub revision from a row of the old index."""
    _, position = read_varint(value, 0)
    return read_varint(value, position)[0] >> 1
