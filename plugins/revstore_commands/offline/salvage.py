"""Builds a new single-member cluster from what is readable of a directory or backup.

The new member has new IDs: its data may differ from the old cluster's, so the two must
never meet. See docs/troubleshooting.md for what is kept.
"""

from __future__ import annotations

import secrets
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal, cast

import msgspec
from google.protobuf.message import DecodeError

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Backend, Pair
from revstore.interfaces.recoveries import Recoveries, Restore
from revstore.interfaces.wal import WalRecovery
from revstore.plugin.manager import PluginManager
from revstore.proto.lease_pb2 import Lease
from revstore.types import Entry, EntryType
from revstore_commands.offline.check import (
    OnProgress,
    Report,
    check,
    check_member,
    no_progress,
)
from revstore_commands.offline.datadir import BuildResult, check_is_new, describe_moves
from revstore_commands.offline.member_files import (
    DEFAULT_BACKEND,
    DEFAULT_WAL,
    InspectionView,
    MemberFiles,
)
from revstore_commands.offline.restore import build_new_cluster
from revstore_commands.offline.salvage_access import has_damaged_auth, load_closed
from revstore_member.backup import file as backup_file
from revstore_member.backup.load import load_history, load_store
from revstore_member.backup.readable import ReadableBackup
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup.conf_entries import draft_store
from revstore_member.replica.startup.stopped_member import NO_OPTIONS, SourceOptions
from revstore_member.state.apply import entries
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.dispatch import decode_entry
from revstore_member.state.apply.recoveries import (
    ANY_REVISION,
    jump_target,
    make_request,
)
from revstore_member.state.auth.state import AuthState
from revstore_member.state.migrations.copies import load_rows
from revstore_member.state.migrations.old_rows import check_view
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.log_loader import is_well_formed
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.records import decode_kv
from revstore_member.state.mvcc.rows.recoveries_row import RECOVERIES_KEY
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

LOST_LEASE_TTL_S = 300
"""TTL of a lease that is granted again because only its keys survived."""
SELF_CONTAINED = ("lmdb", "rocksdb", "segment")
"""The plugins whose files stay in their directory, whatever their options are."""

_OLD_CLUSTER_KEYSPACES = (tables.CLUSTER, tables.ALARM)


class Salvage(msgspec.Struct, frozen=True):
    """The outcome of a salvage."""

    report: Report
    """The check of the source."""
    settings: MemberSettings
    result: BuildResult
    losses: list[str]
    """Everything that the new directory lacks or may have wrong."""


def salvage(
    path: Path,
    settings: MemberSettings,
    plugins: PluginManager,
    options: SourceOptions = NO_OPTIONS,
    progress: OnProgress = no_progress,
) -> Salvage:
    """Check ``path``, and save what is readable in ``settings.data_dir``.

    Raises: the errors of ``check``, and ConfigError if the target already has data.
    """
    check_is_new(settings.data_dir, path)
    losses: list[str] = []
    changes: list[str] = []
    requests: list[bytes] = []
    with ExitStack() as stack:
        if path.is_dir():
            files = MemberFiles(path, options, plugins, stack)
            report = check_member(files, lambda done: progress(done / 2))
            load, requests = plan_salvage(files, report, losses)
            may_be_open = _has_lost_auth(files, report)
            settings = _apart_from(files, settings, plugins, changes)
        else:
            report = check(path, plugins, options, lambda done: progress(done / 2))
            backup = stack.enter_context(ReadableBackup(path, backup_file.no_progress))
            load = partial(_load_backup, backup, settings.data_dir)
            if report.problems:
                losses.append("any key may be missing, outdated or wrong")
            may_be_open = bool(report.problems) and has_damaged_auth(backup)
        if may_be_open:
            load, requests = partial(load_closed, load, requests, losses), []
        settings = msgspec.structs.replace(
            settings, initial_cluster={}, cluster_token=secrets.token_hex(8)
        )
        # Only a directory without losses has every revision that clients have seen.
        jump = [_jump_entry(report.revision)] if losses or path.is_file() else []
        try:
            result = build_new_cluster(settings, plugins, load, requests + jump)
        except sqlite3.Error as exc:
            advice = "set TMPDIR to a directory with room for all keys and values"
            raise StorageError(f"cannot sort the rows: {exc}; {advice}") from exc
    progress(1)
    if path.is_dir():
        changes += describe_moves(path, options.wal_dir, settings)
    result = msgspec.structs.replace(
        result, entries=len(requests), warnings=tuple(changes)
    )
    return Salvage(report, settings, result, losses)


def _jump_entry(revision: int) -> bytes:
    """Return the entry that makes the store jump, as after a restore."""
    now = time.time()
    jump = Recoveries((Restore(ANY_REVISION, jump_target(revision, now)),))
    payload = make_request(jump).SerializeToString()
    return entries.RequestEncoder(int(now * 1e6)).encode(Tag.LEASE_CHECKPOINT, payload)


def _apart_from(
    files: MemberFiles,
    settings: MemberSettings,
    plugins: PluginManager,
    changes: list[str],
) -> MemberSettings:
    """Return settings that cannot write to the old member's data; add to ``changes``."""

    def choose(kind: Literal["backend", "wal"], default: str) -> PluginChoice:
        wanted: PluginChoice = getattr(settings, kind)
        if wanted.name != files.manifest[kind] or wanted.name in SELF_CONTAINED:
            return wanted
        # Any other plugin may keep its data elsewhere, in the place of the old.
        if not plugins.find(kind, wanted.name).inspect:
            changes.append(f"the new directory has {kind} {default}, not {wanted.name}")
            return PluginChoice(default)
        if wanted.options:
            changes.append(
                f"{kind} {wanted.name} has its default options in the new directory"
            )
        return PluginChoice(wanted.name)

    return msgspec.structs.replace(
        settings,
        backend=choose("backend", DEFAULT_BACKEND),
        wal=choose("wal", DEFAULT_WAL),
        wal_dir=None,  # That is the old member's.
    )


def _load_backup(backup: ReadableBackup, scratch: Path, backend: Backend) -> Store:
    if not backup.buckets:
        raise CorruptionError(f"nothing can be saved: {backup.problems[-1]}")
    database = cast("backup_file.Database", backup)
    return load_store(database, backend, scratch, backup_file.no_progress)


def plan_salvage(
    files: MemberFiles, report: Report, losses: list[str]
) -> tuple[Callable[[Backend], Store], list[bytes]]:
    """Return how to fill the new backend, and the requests to apply after that."""
    state, log = files.state(), _own_log(files)
    losses += filter(None, [report.shortfall])
    damaged = report.damaged_keyspaces.difference(_OLD_CLUSTER_KEYSPACES)
    applied = state.applied_index if state else 0
    load: Callable[[Backend], Store]
    if state is not None and not damaged:
        load = partial(_copy_store, files, state)
    elif _log_has_everything(files):
        load, applied = Store, 0
    else:
        load = partial(
            _load_current_rows, files, state or StoreState(), damaged, losses
        )
        if not applied and log is not None:
            applied = log.snapshot.index
            losses.append(f"entries after {applied} may have been applied twice")
    alarms = Alarms(draft_store(report.alarm_rows if applied else ()))
    requests = _read_requests(files, applied, losses)
    return load, [data for data in requests if _passes(alarms, data)]


def _has_lost_auth(files: MemberFiles, report: Report) -> bool:
    state = files.state()
    # A backend that cannot be opened reads as an empty one, with no damaged keyspace.
    is_empty = state is not None and not state.applied_index
    is_damaged = tables.AUTH in report.damaged_keyspaces
    return (is_empty or is_damaged) and not _log_has_everything(files)


def _log_has_everything(files: MemberFiles) -> bool:
    state, log = files.state(), _own_log(files)
    applied = state.applied_index if state else 0
    return log is not None and log.first_index <= 1 and log.last_index >= applied


def _own_log(files: MemberFiles) -> WalRecovery | None:
    """Return the log's state, unless it is damaged, missing or kept elsewhere."""
    log = files.recovery
    return log if log and log.metadata and not is_cache(log.metadata) else None


def _read_requests(files: MemberFiles, applied: int, losses: list[str]) -> list[bytes]:
    """Return the readable requests after ``applied``, committed or not."""
    tail: list[Entry] = []
    for entry in files.log.entries() if files.log else ():
        while tail and tail[-1].index >= entry.index:
            tail.pop()
        if entry.index > applied:
            tail.append(entry)
    if (log := _own_log(files)) is not None:
        tail = [
            entry for entry in tail if log.first_index <= entry.index <= log.last_index
        ]
    for entry in tail:
        if entry.index > applied + 1:
            losses.append(f"log entries {applied + 1} to {entry.index - 1} are lost")
        applied = entry.index
    if log is None or log.last_index < applied:
        losses.append(f"any log entries after {applied} are lost")
    elif applied < log.last_index:
        losses.append(f"log entries {applied + 1} to {log.last_index} are lost")
    return [entry.data for entry in tail if is_request(entry)]


def _passes(alarms: Alarms, data: bytes) -> bool:
    """Apply an alarm, or return whether the alarms let a request through.

    The new member has no alarms, so it would apply what the old one rejected.
    """
    if not alarms.any and entries.decode(data).tag != Tag.ALARM:
        return True
    entry = decode_entry(data)
    if entry.tag == Tag.ALARM:
        alarms.apply(entry.request)
        return False
    return alarms.check_request(entry.tag, entry.request) is None


def is_request(entry: Entry) -> bool:
    if entry.type is EntryType.NORMAL and entry.data:
        with suppress(DecodeError):
            # The old members' announcements stay, because they switch the apply rules.
            return entries.decode(entry.data).tag != Tag.DOWNGRADE_INFO_SET
    return False


def _intact_rows(files: MemberFiles) -> Iterator[tuple[str, list[Pair]]]:
    for part in check_view(InspectionView(files.backend)):
        if part.keyspace not in _OLD_CLUSTER_KEYSPACES:
            yield part.keyspace, part.rows
        elif record := [row for row in part.rows if row[0] == RECOVERIES_KEY]:
            yield part.keyspace, record  # It says which revisions were skipped.


def _copy_store(files: MemberFiles, state: StoreState, engine: Backend) -> Store:
    """Copy an intact store with its history, as a snapshot would."""
    load_rows(_intact_rows(files), state, engine)
    return Store(engine)


def _load_current_rows(
    files: MemberFiles,
    state: StoreState,
    damaged: set[str],
    losses: list[str],
    backend: Backend,
) -> Store:
    """Load the intact keys without their history, and the leases and users."""
    system: dict[str, dict[bytes, bytes]] = {tables.LEASE: {}, tables.AUTH: {}}
    leases, revision = set(), state.revision
    # The history is loaded by revision, so sort on disk.
    with (
        TemporaryDirectory(prefix="revstore-salvage-") as scratch,
        closing(sqlite3.connect(Path(scratch, "rows"))) as sorter,
    ):
        sorter.execute("CREATE TABLE rows (key PRIMARY KEY, revision, row)")
        for keyspace, rows in _intact_rows(files):
            if keyspace in system:
                system[keyspace].update(rows)
            for key, row in rows if keyspace == tables.CURRENT else ():
                with suppress(DecodeError):  # Old formats have no checksums.
                    kv = decode_kv(row)
                    if (
                        key
                        and kv.key == key
                        and is_well_formed(row, kv.mod_revision, deleted=False)
                    ):
                        values = key, kv.mod_revision, row
                        sorter.execute("REPLACE INTO rows VALUES (?, ?, ?)", values)
                        leases.add(kv.lease)
                        revision = max(revision, kv.mod_revision)
        history = sorter.execute(
            "SELECT revision, row FROM rows ORDER BY revision, key"
        )
        compacted = StoreState(compact_revision=revision, finished=revision)
        store = load_history(
            _log_rows(history),
            compacted,
            backend,
            Path(scratch),
            backup_file.no_progress,
        )
    losses.append(f"the history before revision {revision} is lost")
    if tables.CURRENT in damaged or tables.META in damaged:
        losses.append("the damaged keys are lost; others may be missing or outdated")
    _load_system_rows(store, system, leases - {0}, losses)
    if tables.AUTH in damaged:
        auth = AuthState(store)
        # The lost row may be the one that enabled it.
        auth.set_enabled(auth.enabled or "root" in auth.users)
    return store


def _log_rows(history: sqlite3.Cursor) -> Iterator[RowBatch]:
    previous = sub = 0
    while batch := history.fetchmany(64):
        rows = []
        for revision, row in batch:
            previous, sub = revision, sub + 1 if revision == previous else 0
            rows.append((tables.log_key(revision, sub, False), row))
        yield RowBatch.of(rows)


def _load_system_rows(
    store: Store,
    system: dict[str, dict[bytes, bytes]],
    leases: set[int],
    losses: list[str],
) -> None:
    for lease in sorted(leases):
        key = tables.lease_key_prefix(lease)
        if key not in system[tables.LEASE]:
            row = Lease(ID=lease, TTL=LOST_LEASE_TTL_S).SerializeToString()
            system[tables.LEASE][key] = row
            losses.append(f"lease {lease:x} is lost; it now has {LOST_LEASE_TTL_S} s")
    for keyspace, rows in system.items():
        for key, row in rows.items():
            store.system_put(keyspace, key, row)
