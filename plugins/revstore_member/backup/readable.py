"""Reads what is readable of a backup file, and lists what is not.

A backup has one checksum for the whole file. It shows that a value is damaged, but not
which one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

from google.protobuf.message import DecodeError

from revstore.common.closing import Closing
from revstore.errors import CorruptionError
from revstore.interfaces.backend import Pair
from revstore.proto.auth_pb2 import Role, User
from revstore.proto.lease_pb2 import Lease
from revstore_member.backup import schema
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.backup.file import Database, Progress, open_snapshot
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.log_loader import is_well_formed
from revstore_member.state.mvcc.rows.records import decode_kv
from revstore_member.state.mvcc.rows.recoveries_row import decode_recoveries
from revstore_member.state.mvcc.tables import split_log_key

_PARSERS: dict[bytes, Callable[[bytes], object]] = {
    schema.LEASES: Lease.FromString,
    schema.USERS: User.FromString,
    schema.ROLES: Role.FromString,
}


class ReadableBackup(Closing):
    """Like a ``Database``, but it skips damaged pages and malformed rows."""

    def __init__(self, path: Path, progress: Progress) -> None:
        """Raises: StorageError if the file cannot be read at all."""
        self.problems: list[str] = []
        self.buckets: list[bytes] = []
        self._path = path
        self._database: Database | None = None
        for skip in (False, True):
            try:
                self._database = open_snapshot(
                    path, skip_hash_check=skip, progress=progress
                )
            except CorruptionError as exc:
                self._report(exc)
                continue
            if isinstance(self._database, BoltFile):
                self._database.on_damage = self._report
            self.buckets = self._database.buckets
            break
        if self._database and not {schema.KEY, schema.META} <= set(self.buckets):
            self._report(f"{path} has no etcd v3 data")

    @property
    def is_from_etcd(self) -> bool:
        return self._database is not None and self._database.is_from_etcd

    def _report(self, problem: object) -> None:
        self.problems.append(str(problem))

    def rows(self, bucket: bytes) -> Iterator[list[Pair]]:
        """Yield a bucket's well-formed rows in sorted batches."""
        if self._database is None:
            return
        try:
            for batch in self._database.rows(bucket):
                if rows := [row for row in batch if self._is_valid(bucket, *row)]:
                    yield rows
        except CorruptionError as exc:
            self._report(exc)

    def batches(self, bucket: bytes) -> Iterator[RowBatch]:
        """Like ``rows``, in the form of ``BoltFile.batches``."""
        return map(RowBatch.of, self.rows(bucket))

    def _is_valid(self, bucket: bytes, key: bytes, row: bytes) -> bool:
        try:
            if bucket != schema.KEY:
                _PARSERS.get(bucket, bytes)(row)
                if (bucket, key) == (schema.CLUSTER, schema.RECOVERIES):
                    decode_recoveries(row)
                return True
            if len(key) in (17, 18):
                main, _, deleted = split_log_key(key)
                if is_well_formed(row, main, deleted):
                    return True
        except (CorruptionError, DecodeError):
            pass
        self._report(f"{self._path}: row {key.hex()} of bucket {bucket!r} is malformed")
        return False

    def read_all(self, progress: Progress) -> tuple[int, int]:
        """Read every row; return the revision and the number of keys."""
        revision, live = 0, set()
        for bucket in self.buckets:
            for rows in self.rows(bucket):
                progress(sum(len(key) + len(row) for key, row in rows))
                for row_key, row in rows if bucket == schema.KEY else ():
                    revision, _, deleted = split_log_key(row_key)
                    key = hash(decode_kv(row).key)  # Keys may be large.
                    if deleted:
                        live.discard(key)
                    elif row:
                        live.add(key)
        return revision, len(live)

    def close(self) -> None:
        """Close the file."""
        if self._database is not None:
            self._database.close()
