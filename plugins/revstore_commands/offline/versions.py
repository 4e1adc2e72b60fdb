"""Reads the versions in a backup or a stopped data directory; changes nothing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Protocol

from google.protobuf.message import DecodeError

from revstore.common.platform import try_lock
from revstore.errors import ConfigError, CorruptionError, LockedError
from revstore.interfaces.backend import Pair
from revstore.plugin.manager import PluginManager
from revstore.proto.kv_pb2 import KeyValue
from revstore_commands.offline.member_files import InspectionView, MemberFiles
from revstore_member.backup import schema
from revstore_member.backup.file import Database, is_bare, open_snapshot
from revstore_member.backup.load import read_state
from revstore_member.replica.startup.stopped_member import SourceOptions
from revstore_member.state.migrations.old_rows import check_view
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.rows.changes import decode_change
from revstore_member.state.mvcc.rows.meta_row import PLAIN_FORMAT

ETCD_DATABASE = Path("member", "snap", "db")

Version = tuple[bytes, int, int | None]
"""A key, the version's bytes, and the key's live bytes if the version tells them."""


class StoredVersions(Protocol):
    """The versions in revstore's or etcd's files."""

    revision: int
    """Known once all versions were read."""
    compact_revision: int
    notes: list[str]
    """What could not be read."""

    def versions(self) -> Iterator[Sequence[Version]]:
        """Yield all versions in blocks. Raises: CorruptionError."""


@contextmanager
def open_versions(path: Path, options: SourceOptions) -> Iterator[StoredVersions]:
    """Open a backup or a data directory.

    Raises:
        ConfigError: ``path`` is neither a backup nor a data directory.
        LockedError: a server has it open.
        CorruptionError: a backup is damaged. Damage in a directory becomes a note.
    """
    if not path.exists():
        raise ConfigError(f"{path} does not exist")
    if (path / ETCD_DATABASE).is_file():
        path /= ETCD_DATABASE
    with ExitStack() as stack:
        yield (
            _Directory(MemberFiles(path, options, PluginManager(), stack))
            if path.is_dir()
            else _Database(path, stack)
        )


def open_database(path: Path, stack: ExitStack) -> Database:
    """Open a backup, or a stopped etcd's database, which has no checksum."""
    if not try_lock(stack.enter_context(path.open("rb")).fileno(), shared=True):
        raise LockedError(f"{path} is open in a running process; stop it first")
    database = open_snapshot(path, skip_hash_check=is_bare(path))
    stack.callback(database.close)
    return database


class _Database:
    """A backup, or the database in etcd's data directory."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self._path, self._database = path, open_database(path, stack)
        self.compact_revision = read_state(self._database).compact_revision
        self.revision = 0
        self.notes: list[str] = []

    def versions(self) -> Iterator[list[Version]]:
        for rows in self._database.rows(schema.KEY):
            try:
                yield _log_versions(rows)
            except DecodeError as exc:
                message = f"{self._path} is corrupt after revision {self.revision}"
                raise CorruptionError(message) from exc
            self.revision = tables.split_log_key(rows[-1][0])[0]


class _Directory:
    """A stopped revstore member's backend."""

    def __init__(self, files: MemberFiles) -> None:
        self._view = InspectionView(files.backend)
        if (state := files.state()) is None:
            raise CorruptionError(
                f"{files.backend_path} is damaged; run 'revstore check'"
            )
        self.revision, self.compact_revision = state.revision, state.compact_revision
        self._has_format_1 = state.format < PLAIN_FORMAT
        self.notes = list(files.problems)
        if (
            files.recovery
            and (later := files.recovery.last_index - state.applied_index) > 0
        ):
            self.notes.append(
                f"{later} later entries are only in the log, and are not counted"
            )

    def versions(self) -> Iterator[list[Version]]:
        is_damaged = False
        for part in check_view(self._view):
            is_damaged |= bool(part.findings)
            if self._has_format_1:
                if part.keyspace == tables.FORMAT_1_LOG:
                    yield _log_versions(part.rows)
            elif part.keyspace == tables.CURRENT:
                yield [(key, size, size) for key, size in _sizes(part.rows)]
            elif part.keyspace in (tables.REPLACED, tables.SUPERSEDED):
                yield [(key, size, None) for key, size in _sizes(part.rows)]
            elif part.keyspace == tables.CHANGES:
                changes = (decode_change(*row) for row in part.rows)
                yield [(c.key, len(c.key), None) for c in changes if c.deleted]
        if is_damaged or self._view.gaps:
            self.notes.append("damaged rows are not counted; run 'revstore check'")


def _sizes(rows: Iterable[Pair]) -> Iterator[tuple[bytes, int]]:
    for _, row in rows:
        pair = KeyValue.FromString(row)
        yield pair.key, len(pair.key) + len(pair.value)


def _log_versions(rows: list[Pair]) -> list[Version]:
    """Convert rows of etcd's ``key`` bucket; the last one for a key is its current one."""
    return [
        (key, size, 0 if tables.split_log_key(row_key)[2] else size)
        for (row_key, _), (key, size) in zip(rows, _sizes(rows), strict=True)
    ]
