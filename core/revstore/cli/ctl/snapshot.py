"""``revstore ctl snapshot``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from revstore.cli import output
from revstore.cli.ctl import CONNECTION_OPTIONS, Flags, simple
from revstore.cli.ctl.session import Session, command
from revstore.cli.ctl.values import format_size
from revstore.common.quantities import format_decimal_size
from revstore.errors import CorruptionError, UsageError

if TYPE_CHECKING:
    from revstore.backup.file import Database

_file_argument = click.argument("file", type=click.Path(path_type=Path, dir_okay=False))


@click.group()
def snapshot() -> None:
    """Save and inspect snapshots."""


@command(snapshot, "save", unbounded=True)
@_file_argument
async def save(session: Session, file: Path) -> None:
    """Download a member's snapshot, verify it, and atomically save it to FILE."""
    if len(session.client.endpoints) > 1:
        raise UsageError(
            "a snapshot is taken from one member: use one endpoint, for example "
            f"--endpoints {session.client.endpoints[0]}"
        )
    size = await session.client.backup(file)
    session.print(
        {"file": str(file), "bytes": size},
        f"{format_size(size)} saved to {file}",
        simple=[f"Snapshot saved at {file}"],
    )


@snapshot.command(params=list(CONNECTION_OPTIONS))
@_file_argument
@click.make_pass_decorator(Flags, ensure=True)
def status(flags: Flags, file: Path) -> None:
    """Verify a snapshot file, and show its hash, revision, keys and size.

    No server is needed. The figures are those of 'etcdutl snapshot status'.
    """
    from revstore.backup.file import BLOCK_BYTES, open_snapshot

    is_bare = file.is_file() and file.stat().st_size % BLOCK_BYTES == 0
    with open_snapshot(file, skip_hash_check=is_bare) as database:
        report = _summarize(database, file)
    if is_bare:
        output.warn(f"{file} has no checksum, so only its structure was verified")
    size = report["totalSize"]
    cells = (
        f"{report['hash']:x}",
        report["revision"],
        report["totalKey"],
        format_decimal_size(size) if flags.output == "simple" else format_size(size),
        report["version"],
    )
    lines = output.table(("HASH", "REVISION", "KEYS", "SIZE", "VERSION"), [cells])
    is_simple = flags.output == "simple"
    output.result(
        flags.output == "json", report, [simple.row(*cells)] if is_simple else lines
    )


def _summarize(database: Database, file: Path) -> dict[str, Any]:
    """Read every row, and return etcdutl's JSON fields."""
    from google.protobuf.message import DecodeError
    from google_crc32c import extend

    from revstore.backup import schema
    from revstore.backup.bolt.reader import BoltFile
    from revstore.backup.load import read_state
    from revstore.proto.kv_pb2 import KeyValue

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
