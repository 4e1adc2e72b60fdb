"""One store's log and snapshots in PostgreSQL.

Invariants:

1. The store's row is the only source of truth. It changes in the same statement as the
   log, and refers only to snapshots that are complete.
2. The two newest snapshots are retained, and the log after the older one. A member that
   is loading a snapshot can therefore finish while the next one is published.
3. Rows are deleted only after a durable write has made them obsolete.
4. A loss is confirmed only if no primary in the URL has the entry, and only by the
   statement that marks it.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from revstore.errors import FormatError, Unavailable
from revstore.interfaces.external_log import (
    DELETED,
    ExternalLog,
    LogBatch,
    LogHead,
    LogSnapshot,
    find_reason_to_stop,
)
from revstore_postgres import statements as sql
from revstore_postgres.connection import Connection
from revstore_postgres.options import PostgresOptions
from revstore_postgres.session import Row
from revstore_postgres.tables import Tables

ROW_BYTES = 100
"""The approximate size of a log row and its index entry, excluding the data."""
BIGINT_MAX = (1 << 63) - 1
UNSIGNED = 1 << 64
LONG_TRANSACTION = 1_000
"""Age in transactions from which an open one is reported, if it is found twice."""

UNSAFE_SETTINGS = {
    ("fsync", "off"): "PostgreSQL has fsync=off, so a power failure loses writes",
    ("full_page_writes", "off"): (
        "PostgreSQL has full_page_writes=off, so a power failure can corrupt the log "
        "unless the storage prevents torn pages"
    ),
    ("synchronous_standby_names", ""): (
        "PostgreSQL has no synchronous_standby_names, so a failover loses writes "
        "unless the storage itself is replicated"
    ),
}


class _Uploads(NamedTuple):
    """The snapshot columns of the store's row."""

    store_id: int
    latest: int
    """The only upload that can still be published."""
    newest: int
    previous: int
    previous_index: int
    log_bytes: int


class PostgresLog(ExternalLog):
    """See ``ExternalLog``."""

    def __init__(self, options: PostgresOptions) -> None:
        self._connection = Connection(options)
        self._tables = Tables(self._connection, options)
        self._run, self._select = self._tables.run, self._tables.select
        self._name = options.store
        self._snapshot_bytes = options.snapshot_bytes
        self._row = ""
        """The place of the store's row after the last write; see ``sql.AT_ROW``."""
        self._blocker = 0
        """The process that had a long transaction at the last check."""

    # ----- the log

    def head(self) -> LogHead | None:
        return self._to_head(self._select(sql.HEAD))

    def read(self, after: int, bytes_max: int) -> tuple[LogHead | None, list[LogBatch]]:
        if not bytes_max:
            return self.head(), []
        rows = self._select(sql.READ, after=after, bytes_max=bytes_max)
        batches = [row[sql.HEAD_COLUMNS :] for row in rows if row[-1] is not None]
        return self._to_head(rows), [LogBatch(*columns) for columns in batches]

    def claim(self, seen: LogHead, term: int, leader: int) -> bool:
        rows = self._run(
            sql.CLAIM,
            term=term,
            leader=_signed(leader),
            cluster_id=_signed(seen.cluster_id),
            seen_term=seen.term,
            seen_beat=seen.beat,
            seen_index=seen.last_index,
        )
        if not rows:
            # On a server that cannot commit, this fails and leads to the next host.
            self._run(sql.AWAIT_ROW)
        return bool(rows)

    def append(self, term: int, after: int, batch: LogBatch | None) -> LogHead | None:
        if batch is None:
            return self._write(sql.BEAT, term=term, after=after)
        return self._write(
            sql.APPEND,
            term=term,
            after=after,
            first=batch.first_index,
            last=batch.last_index,
            previous_term=batch.previous_term,
            size=len(batch.data) + ROW_BYTES,
            data=batch.data,
        )

    def confirm(self, term: int, after: int) -> LogHead | None:
        return self._write(sql.CONFIRM, term=term, after=after)

    def _write(self, statement: str, **values: Any) -> LogHead | None:
        rows = self._select(statement, row=self._row, **values) if self._row else []
        rows = rows or self._select(statement.replace(sql.AT_ROW, ""), **values)
        self._row = rows[0][-1] if rows else ""
        return self._to_head(rows)

    def mark_lost(self, reason: str) -> None:
        self._run(sql.MARK_LOST, reason=reason)

    def confirm_loss(self, cluster_id: int, index: int, term: int) -> str:
        reason = ""

        def is_intact() -> bool:
            nonlocal reason
            reason = find_reason_to_stop(cluster_id, index, term, *self.read(index, 1))
            return not reason

        self._connection.choose(is_intact)  # Invariant 4.
        if reason in ("", DELETED):
            return reason
        position = {"cluster_id": _signed(cluster_id), "index": index, "term": term}
        rows = self._run(sql.CONFIRM_LOSS, reason=reason, **position)
        return rows[0][0] if rows else ""

    def _to_head(self, rows: list[Row]) -> LogHead | None:
        if not rows:
            return None
        version, cluster_id, term, leader, beat, last_index, last_term = rows[0][:7]
        commit, snapshot, snapshot_bytes, grown, lost = rows[0][7 : sql.HEAD_COLUMNS]
        if version > sql.FORMAT:
            raise FormatError(
                f"store {self._name!r} has format {version} in PostgreSQL, but this "
                f"version supports up to {sql.FORMAT}; upgrade revstore"
            )
        return LogHead(
            cluster_id=cluster_id % UNSIGNED,
            term=term,
            leader=leader % UNSIGNED,
            beat=beat,
            last_index=last_index,
            last_term=last_term,
            commit_index=commit,
            snapshot_index=snapshot,
            # Tied to the store's size, so snapshots at most triple the bytes written.
            needs_snapshot=grown >= max(self._snapshot_bytes, snapshot_bytes // 2),
            lost=lost,
        )

    # ----- snapshots

    def save_snapshot(self, snapshot: LogSnapshot) -> None:
        rows = self._run(sql.BEGIN_UPLOAD, index=snapshot.index)
        if not rows:
            return
        uploads = _Uploads(*rows[0])
        self._trim(uploads)
        chunks, size = self._upload(uploads.store_id, uploads.latest, snapshot.chunks)
        rows = self._run(
            sql.PUBLISH,
            id=uploads.store_id,
            upload=uploads.latest,
            index=snapshot.index,
            term=snapshot.term,
            chunks=chunks,
            bytes=size,
            log_bytes=uploads.log_bytes,
        )
        if not rows:
            raise Unavailable("the store changed while the snapshot was being saved")
        self._trim(_Uploads(*rows[0]))

    def load_snapshot(self) -> Iterator[bytes]:
        for store_id, upload, chunks in self._select(sql.SNAPSHOT):
            for chunk in range(chunks):
                rows = self._run(
                    sql.READ_CHUNK, id=store_id, upload=upload, chunk=chunk
                )
                if not rows:
                    raise Unavailable(f"chunk {chunk} of the snapshot has been deleted")
                yield rows[0][0]

    def _upload(
        self, store_id: int, upload: int, chunks: Iterable[bytes]
    ) -> tuple[int, int]:
        """Write a snapshot's chunks; return their number and total size."""
        count = size = 0
        for data in chunks:
            self._run(
                sql.WRITE_CHUNK, id=store_id, upload=upload, chunk=count, data=data
            )
            count += 1
            size += len(data)
        return count, size

    def _trim(self, uploads: _Uploads) -> None:
        """Delete everything that invariant 2 does not retain."""
        self._delete(sql.TRIM_LOG, id=uploads.store_id, index=uploads.previous_index)
        self._delete(
            sql.TRIM_SNAPSHOTS,
            id=uploads.store_id,
            upload=uploads.latest,
            newest=uploads.newest,
            previous=uploads.previous,
        )

    def _delete(self, statement: str, **values: Any) -> None:
        """Delete in small transactions, which keeps each within the time limit."""
        while self._run(statement, **values):
            pass

    # ----- the store

    def create(self, cluster_id: int, snapshot: LogSnapshot | None = None) -> bool:
        if self._select(sql.HEAD):
            return False
        self._tables.create()
        snapshot = snapshot or LogSnapshot(0, 0, ())
        store_id = secrets.randbelow(BIGINT_MAX)
        chunks, size = self._upload(store_id, 0, snapshot.chunks)
        if self._run(sql.COUNT_CHUNKS, id=store_id, upload=0) != [(chunks,)]:
            raise Unavailable(
                "PostgreSQL lost a part of the snapshot during the upload"
            )
        rows = self._run(
            sql.CREATE,
            id=store_id,
            cluster_id=_signed(cluster_id),
            term=snapshot.term,
            index=snapshot.index,
            chunks=chunks,
            bytes=size,
        )
        for (other_id,) in self._run(sql.OTHER_STORE_IDS):
            self._delete_all(other_id)
        return bool(rows)

    def destroy(self) -> None:
        for (store_id,) in self._select(sql.DESTROY):
            self._delete_all(store_id)

    def _delete_all(self, store_id: int) -> None:
        self._trim(_Uploads(store_id, BIGINT_MAX, -1, -1, BIGINT_MAX, 0))

    def warnings(self) -> list[str]:
        settings = self._connection.run(sql.SETTINGS)
        unsafe = [text for pair, text in UNSAFE_SETTINGS.items() if pair in settings]
        return unsafe + [
            f"schema {schema!r}, which is also on the search path, has another store "
            f"named {self._name!r}; set postgres.schema if you meant that one"
            for schema in self._tables.namesakes()
        ]

    def slowdowns(self) -> list[str]:
        rows = self._connection.run(sql.OLDEST_TRANSACTION)
        previous = self._blocker
        self._blocker = rows[0][0] if rows and rows[0][1] >= LONG_TRANSACTION else 0
        if not previous or previous != self._blocker:
            return []
        return [
            f"PostgreSQL process {previous} holds a long transaction, so old rows are "
            "not reclaimed and the database has more and more work; let it finish, or "
            f"run SELECT pg_terminate_backend({previous})"
        ]

    def address(self) -> str:
        # The ID tells a store from one that had the same name before it.
        ids = "".join(f" ({row[0]:x})" for row in self._select(sql.SNAPSHOT))
        return f"store {self._name!r}{ids} in {self._tables.address()}"

    def expect(self, cluster_id: int) -> None:
        self._tables.expected = _signed(cluster_id)

    def close(self) -> None:
        self._connection.close()


def _signed(number: int) -> int:
    """Map an unsigned 64-bit ID to a ``bigint``."""
    return number - UNSIGNED if number > BIGINT_MAX else number
