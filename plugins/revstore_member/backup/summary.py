"""The figures of ``etcdutl snapshot status``."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError
from google_crc32c import extend

from revstore.errors import CorruptionError
from revstore.proto.kv_pb2 import KeyValue
from revstore_member.backup import schema
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.backup.file import Database
from revstore_member.backup.load import read_state


def summarize(database: Database, file: Path) -> dict[str, Any]:
    """Read every row, and return etcdutl's JSON fields. Raises: CorruptionError."""
    read_state(database)  # Rejects a database that is not etcd's.
    checksum, revision, version = 0, 0, b""
    live: set[bytes] = set()
    for bucket in database.buckets:
        checksum = extend(checksum, bucket)
        for key, value in (row for rows in database.rows(bucket) for row in rows):
            checksum = extend(checksum, key + value)
            if bucket == schema.META and key == schema.STORAGE_VERSION:
                version = value
            elif bucket == schema.KEY:
                revision = int.from_bytes(key[:8], "big")
                try:
                    name = KeyValue.FromString(value).key
                except DecodeError as exc:
                    message = f"{file} is corrupt at revision {revision}"
                    raise CorruptionError(message) from exc
                is_tombstone = key[17:] == b"t"
                (live.discard if is_tombstone else live.add)(name)
    return {
        "hash": checksum,
        "revision": revision,
        "totalKey": len(live),
        "totalSize": database.size_bytes
        if isinstance(database, BoltFile)
        else file.stat().st_size,
        "version": version.decode(errors="replace"),
    }
