"""A minimal single-file log with no sync thread. Purging rewrites the file."""

from __future__ import annotations

import os
from collections.abc import Sequence
from io import FileIO
from pathlib import Path
from zlib import crc32

import msgspec

from revstore.common.platform import sync_directory
from revstore.interfaces.wal import OnDurable, Wal, WalCapabilities, WalRecovery
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_conformance.wal.model import LogState


class Record(msgspec.Struct, frozen=True):
    """An append, a snapshot marker, or the file header (metadata and initial state)."""

    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    marker: SnapshotMeta | None = None
    metadata: bytes = b""
    state: LogState | None = None


class FileWal(Wal):
    """A correct log; each faulty subclass overrides one step."""

    capabilities = WalCapabilities(persistent=True)

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        directory.mkdir(exist_ok=True)
        self.path = directory / "log"
        self.size, self.state, self.metadata = 0, LogState(), metadata
        self._pending: list[OnDurable] = []
        if not self.path.exists():
            self._rewrite()
        self._file = self.path.open("r+b", buffering=0)
        self._load()
        self.sync_recovered()
        sync_directory(directory.parent)
        self._recovery = WalRecovery(
            metadata=self.metadata,
            hard_state=self.state.hard_state,
            snapshot=self.state.snapshot,
            first_index=self.state.first,
            last_index=self.state.last,
        )

    def sync_recovered(self) -> None:
        """Sync anything that a killed process left unsynced."""
        os.fsync(self._file.fileno())

    def sync_marker(self) -> None:
        self.sync()

    def sync_copy(self, copy: FileIO) -> None:
        """Sync a new file before it is renamed."""
        os.fsync(copy.fileno())

    def sync_rename(self) -> None:
        sync_directory(self.path.parent)

    def check_tail(self, tail: bytes) -> None:
        """Check the data after the last intact record. Raises: CorruptionError."""

    def record_at(self, content: bytes, offset: int) -> Record | None:
        """Return the record at an offset, or None if it is not intact."""
        end = offset + 8 + int.from_bytes(content[offset : offset + 4])
        body = content[offset + 8 : end]
        if not body or crc32(body) != int.from_bytes(content[offset + 4 : offset + 8]):
            return None
        return msgspec.msgpack.decode(body, type=Record)

    def _load(self) -> None:
        content = self._file.readall()
        while record := self.record_at(content, self.size):
            self._apply(record)
            self.size += 8 + int.from_bytes(content[self.size :][:4])
        self.check_tail(content[self.size :])
        self._file.truncate(self.size)
        self._file.seek(self.size)

    def _apply(self, record: Record) -> None:
        if record.state is not None:
            self.state, self.metadata = record.state, record.metadata
        elif record.marker is not None:
            self.state = self.state.after_marker(record.marker)
        else:
            self.state = self.state.after_append(record.hard_state, record.entries)

    def _write(self, file: FileIO, record: Record) -> None:
        body = msgspec.msgpack.encode(record)
        file.write(len(body).to_bytes(4) + crc32(body).to_bytes(4) + body)

    def _rewrite(self) -> None:
        new_path = self.path.with_name("new")
        with new_path.open("wb", buffering=0) as file:
            self._write(file, Record(metadata=self.metadata, state=self.state))
            self.sync_copy(file)
        new_path.rename(self.path)
        self.sync_rename()

    def recovery(self) -> WalRecovery:
        return self._recovery

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        record = Record(hard_state, tuple(entries))
        self._apply(record)
        self._write(self._file, record)
        self._pending += [on_durable] if on_durable else []

    def sync(self) -> None:
        getattr(os, "fdatasync", os.fsync)(self._file.fileno())
        pending, self._pending = self._pending, []
        for on_durable in pending:
            on_durable(None)

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self._apply(Record(marker=meta))
        self._write(self._file, Record(marker=meta))
        self.sync_marker()

    def purge_to(self, index: int) -> None:
        self.sync()
        first_kept = max(index + 1, self.state.first)
        entries = self.state.entries[first_kept - self.state.first :]
        self.state = msgspec.structs.replace(
            self.state, first=first_kept, entries=entries
        )
        self._rewrite()
        self._file.close()
        self._file = self.path.open("ab", buffering=0)

    def first_index(self) -> int:
        return self.state.first

    def last_index(self) -> int:
        return self.state.last

    def term(self, index: int) -> int | None:
        return self.state.entry(index).term

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        return [self.state.entry(index) for index in range(lo, hi)]

    def close(self) -> None:
        self.sync()
        self._file.close()

    def __del__(self) -> None:
        # A check that fails leaves its log open.
        self._file.close()
