"""Faulty write-ahead logs: each one adds a realistic defect to a correct log."""

from __future__ import annotations

import logging
import os
import sqlite3
import threading
import zlib
from array import array
from collections.abc import Sequence
from contextlib import suppress
from glob import glob
from io import FileIO
from pathlib import Path

from msgspec.structs import replace
from tests.conformance.faulty.file_log import FileWal, Record
from tests.support.direct_sqlitelog.log import Header, SqliteWal
from tests.support.plugins.registration import make_hook

from revstore.errors import CorruptionError, StorageError
from revstore.hookspecs import WalPlugin
from revstore.interfaces.plugin_tools import WITNESS_NAME
from revstore.interfaces.wal import OnDurable
from revstore.types import Entry, HardState, SnapshotMeta


class CommitsOnClose(SqliteWal):
    """Delays the slow commit until ``close``."""

    def commit(self) -> None:
        pass

    def close(self) -> None:
        if not self._closed:
            super().commit()
        super().close()


class NeverSyncs(SqliteWal):
    """Disables SQLite's syncs."""

    synchronous = "OFF"

    def write_witness(self) -> None:
        pass


class IgnoresSyncErrors(SqliteWal):
    """Logs commit errors instead of raising them."""

    def commit(self) -> None:
        try:
            super().commit()
        except sqlite3.Error as exc:
            logging.getLogger(__name__).warning("commit: %s", exc)


class VoteInMemory(SqliteWal):
    """Defers writing the hard state until entries arrive, so a vote can be lost."""

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        if entries:
            super().append(hard_state or self._unwritten, entries, on_durable)
            self._unwritten = None
        else:
            self._unwritten = hard_state or self._unwritten
            super().append(None, (), on_durable)

    _unwritten: HardState | None = None


class SplitsLargeAppends(SqliteWal):
    """Commits a long append in parts."""

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        while len(entries) > 1024:
            super().append(None, entries[:1024])
            self.sync()
            entries = entries[1024:]
        super().append(hard_state, entries, on_durable)


class AcksHereEarly(SqliteWal):
    """Runs the callback of ``append_here`` without syncing."""

    def append_here(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        with self._mutex:
            self.append(hard_state, entries, on_durable)
            self._run_callbacks(None)


class CapsReads(SqliteWal):
    """Returns at most one page of entries."""

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        return super().read(lo, hi, bytes_max)[:2000]


class HidesReadErrors(FileWal):
    """Starts an empty log if it cannot read its files."""

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        for path in [path for path in directory.iterdir() if path.is_file()]:
            try:
                path.read_bytes()
            except OSError:
                path.unlink()
        super().__init__(directory, metadata, threaded)


class KeepsTail(SqliteWal):
    """Fails to truncate the stale tail when an append overwrites entries."""

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        end = entries[-1].index + 1 if entries else 0
        last = self.last_index()
        tail = self.read(end, last + 1) if 0 < end <= last else []
        super().append(hard_state, [*entries, *tail], on_durable)


class LeaksThread(SqliteWal):
    """Starts a background thread that never exits."""

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        super().__init__(directory, metadata, threaded)
        threading.Thread(target=threading.Event().wait, daemon=True).start()


class SyncHangs(SqliteWal):
    """Waits for its thread in ``sync``, even if it has none."""

    def sync(self) -> None:
        if self._thread is None:
            threading.Event().wait()
        super().sync()


class RenamesBeforeSync(FileWal):
    """Syncs the directory after a purge, but not the new file."""

    def sync_copy(self, copy: FileIO) -> None:
        pass


class UnsyncedMarker(FileWal):
    """Syncs a snapshot marker only with the next append."""

    def sync_marker(self) -> None:
        pass


class TrustsFiles(FileWal):
    """Assumes that everything it reads on open is durable."""

    def sync_recovered(self) -> None:
        pass


class RejectsTornTail(FileWal):
    """Reports a torn tail as corruption if it is followed by an intact record."""

    def check_tail(self, tail: bytes) -> None:
        if any(self.record_at(tail, offset) for offset in range(1, len(tail))):
            raise CorruptionError(f"{self.path}: corruption at offset {self.size}")


class DefersLateVote(SqliteWal):
    """Takes any hard state with an unchanged term for a commit index, and defers it."""

    _deferred: HardState | None = None

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        state, self._deferred = hard_state or self._deferred, None
        if state and not entries and state.term == self._header.hard_state.term:
            state, self._deferred = None, state
        super().append(state, entries, on_durable)

    def close(self) -> None:
        if self._deferred and not (self._closed or self._failure):
            super().append(self._deferred, ())
        super().close()


class CallsBackUnlocked(SqliteWal):
    """Runs callbacks after releasing its lock, so a later sync can overtake them."""

    def sync(self) -> None:
        with self._mutex:
            waiting, self._callbacks = self._callbacks, []
            try:
                super().sync()
            except StorageError as exc:
                for on_durable in waiting:
                    on_durable(exc)
                raise
        for on_durable in waiting:
            on_durable(None)


class CachesReads(SqliteWal):
    """Caches every entry that it has decoded, and evicts only purged ones."""

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        self._cache: dict[int, Entry] = {}
        super().__init__(directory, metadata, threaded)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        entries = super().read(lo, hi, bytes_max)
        self._cache.update((entry.index, entry) for entry in entries)
        return entries

    def purge_to(self, index: int) -> None:
        super().purge_to(index)
        self._cache = {i: entry for i, entry in self._cache.copy().items() if i > index}


class LargeAppendKeepsCache(SqliteWal):
    """Skips the eviction if an append starts before its cache and is too large for it."""

    _cache: dict[int, Entry] = {}  # noqa: RUF012 - replaced, never changed

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        super().append(hard_state, entries, on_durable)
        fits = sum(len(entry.data) for entry in entries) <= 1 << 20
        if entries and (fits or entries[0].index in self._cache):
            kept = [e for e in self._cache.values() if e.index < entries[0].index]
            kept += entries if fits else []
            self._cache = {entry.index: entry for entry in kept[-16:]}

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        return [self._cache.get(e.index, e) for e in super().read(lo, hi, bytes_max)]


class ReplayRevivesEntries(SqliteWal):
    """Forgets a truncation on reopening if the marker covers the entries that caused it."""

    _cut: Sequence[Entry] = ()

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        if entries:
            end = self.last_index() + 1
            self._cut = self.read(min(entries[-1].index + 1, end), end)
        super().append(hard_state, entries, on_durable)

    def close(self) -> None:
        if self._cut and self._cut[0].index == self._header.snapshot.index + 1:
            self.append(None, self._cut)
        super().close()


class LoneVoteNotSynced(SqliteWal):
    """Syncs a batch only if it has entries, a marker or a new term."""

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        old = self._header.hard_state
        if not self.db.in_transaction:
            must_sync = entries or hard_state is None or hard_state.term != old.term
            self.db.execute(f"PRAGMA synchronous={'FULL' if must_sync else 'NORMAL'}")
        super().append(hard_state, entries, on_durable)

    def commit(self) -> None:
        super().commit()
        self.db.execute("PRAGMA synchronous=FULL")


class SurvivesFailedMarker(SqliteWal):
    """Reports a failure to save a marker, but goes on accepting calls."""

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self.sync()
        try:
            super().save_snapshot(meta)
        except StorageError:
            self._failure = ""
            raise


class LimitSkipsLargeEntry(SqliteWal):
    """Leaves out an entry that does not fit the limit, and goes on with the next."""

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        entries, size = [], 0
        for entry in super().read(lo, hi):
            if not (entries and 0 < bytes_max < size + len(entry.data)):
                entries.append(entry)
                size += len(entry.data)
        return entries


class FailedOpenLeaks(SqliteWal):
    """Leaves a descriptor open if recovery fails."""

    def _load(self, metadata: bytes) -> Header:
        directory = os.open(self.path.parent, os.O_RDONLY)
        header = super()._load(metadata)
        os.close(directory)
        return header


class OpenErrorStartsOver(SqliteWal):
    """Takes any failure to open its file for a missing file, and creates a new log."""

    def __init__(self, directory: Path, metadata: bytes, threaded: bool) -> None:
        try:
            (directory / "log.sqlite").open("rb").close()
        except OSError:
            (directory / "log.sqlite").unlink(missing_ok=True)
        super().__init__(directory, metadata, threaded)


class ZerosEndTheLog(SqliteWal):
    """Takes a damaged entry with a run of zeros for preallocated space, and truncates."""

    def _load(self, metadata: bytes) -> Header:
        self._end: int | None = None
        header = super()._load(metadata)
        return header if self._end is None else replace(header, last=self._end - 1)

    def _verify(self, key: bytes, row: bytes) -> bytes:
        try:
            return super()._verify(key, row)
        except CorruptionError:
            if bytes(16) not in row:
                raise
            self._end = self._end or int.from_bytes(key)
            return b""


class DropsWitnessOnDamage(SqliteWal):
    """Deletes a file without entries when it refuses to open."""

    def __init__(self, directory, metadata, threaded):
        try:
            super().__init__(directory, metadata, threaded)
        except CorruptionError:
            (directory / WITNESS_NAME).unlink(missing_ok=True)
            raise


class IndexNeverTrimmed(SqliteWal):
    """Keeps a few bytes in memory for each entry, even after a purge."""

    def _load(self, metadata: bytes) -> Header:
        self._index = array("Q")
        return super()._load(metadata)

    def _put(self, key: bytes, value: object) -> None:
        if isinstance(value, Entry):
            self._index.extend((value.index, value.term, len(value.data)))
        super()._put(key, value)


class CloseDeadlocks(SqliteWal):
    """Waits for its thread to finish the pending appends, while holding the lock."""

    def close(self) -> None:
        with self._mutex:
            if self._thread is not None and self._callbacks:
                self._thread.join()
        super().close()


class SurvivesFailedReplacement(SqliteWal):
    """Goes on accepting calls if the write that failed had replaced entries."""

    _is_replacing = False

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self._is_replacing = bool(entries) and entries[0].index <= self.last_index()
        super().append(hard_state, entries, on_durable)

    def _fail(self, exc: sqlite3.Error) -> None:
        try:
            super()._fail(exc)
        finally:
            if self._is_replacing:
                self._failure = ""


class UnsyncedBesideScratch(UnsyncedMarker):
    """Also has unsynced files that do not matter."""

    def __init__(self, directory, metadata, threaded):
        (directory / "debug").write_text("opening")
        super().__init__(directory, metadata, threaded)
        (directory / "pid").write_text("1")


class UnsyncedCreation(FileWal):
    """Never syncs its directory."""

    def sync_rename(self):
        pass


class UnsyncedRename(FileWal):
    """Syncs its directory for a new log, but not after a purge."""

    def sync_rename(self):
        if not self.size:
            super().sync_rename()


class SyncsOnlyTheParent(UnsyncedCreation):
    """Keeps its file in a subdirectory, which it does not sync."""

    def __init__(self, directory, metadata, threaded):
        super().__init__(directory / "sub", metadata, threaded)


class RetriesFileSync(FileWal):
    """Repeats a failed sync."""

    def sync(self):
        try:
            super().sync()
        except OSError:
            super().sync()


class LimitsAfterReading(SqliteWal):
    """Fetches the whole range before it applies the size limit."""

    def read(self, lo, hi, bytes_max=0):
        return super().read(lo, hi)[: len(super().read(lo, hi, bytes_max))]


class CountsOnAppend(SqliteWal):
    """Sums up its rows for a metric at each commit."""

    def commit(self):
        self.db.execute("SELECT sum(length(v)) FROM rows").fetchall()
        super().commit()


class LoadsAllToOpen(SqliteWal):
    """Fetches all rows at once to verify them."""

    def _load(self, metadata):
        header = super()._load(metadata)
        self.db.execute("SELECT v FROM rows").fetchall()
        return header


class PurgeOnlyHides(SqliteWal):
    """Moves its first index, but keeps the rows."""

    def purge_to(self, index):
        with self._change():
            self._header = replace(self._header, first=index + 1)


class ReplacementLeaks(SqliteWal):
    """Opens its directory to sync a truncation, and leaves it open."""

    def append(self, hard_state, entries, on_durable=None):
        if entries and entries[0].index <= self.last_index():
            os.open(self.path.parent, os.O_RDONLY)
        super().append(hard_state, entries, on_durable)


class InflatesPayloads(SqliteWal):
    """Decompresses any payload that looks compressed."""

    def read(self, lo, hi, bytes_max=0):
        entries = super().read(lo, hi, bytes_max)
        for position, entry in enumerate(entries):
            with suppress(zlib.error):
                entries[position] = Entry(
                    entry.term, entry.index, zlib.decompress(entry.data), entry.type
                )
        return entries


class StripsMetadata(SqliteWal):
    """Takes zeros at the end of the metadata for padding."""

    def _load(self, metadata):
        return super()._load(metadata.rstrip(b"\0"))


class SearchesForRecords(FileWal):
    """Salvages whatever looks like a record in a torn tail."""

    def check_tail(self, tail):
        for offset in range(len(tail)):
            if record := self.record_at(tail, offset):
                self._apply(Record(record.hard_state))


class GlobsItsPath(FileWal):
    """Looks for its file with a pattern that includes the directory's name."""

    def __init__(self, directory, metadata, threaded):
        if not glob(f"{directory}/log*"):
            (directory / "log").unlink(missing_ok=True)
        super().__init__(directory, metadata, threaded)


class NoWitness(SqliteWal):
    """Trusts SQLite, which replaces a lost file with an empty one."""

    def write_witness(self):
        pass


class WitnessOnlyOnClose(NoWitness):
    """Notices a loss after a clean close, but not after a kill."""

    def close(self):
        super().close()
        SqliteWal.write_witness(self)


revstore_register_wal = make_hook(WalPlugin, globals())
