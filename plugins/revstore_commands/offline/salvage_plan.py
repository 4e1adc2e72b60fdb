"""Chooses the parts of a damaged data directory from which a salvage builds its store.

The store is loaded from the backend, and the log entries that the backend has not
applied are then replayed. ``plan_salvage`` uses the first row that matches:

    finding                         loads                         replays
    ------------------------------  ----------------------------  ------------------
    the backend is intact           all of it, with its history   the later entries
    the log begins at entry 1       nothing                       the whole log
    otherwise                       the readable current keys     the later entries

Functions that take ``losses`` add a line to it for everything that cannot be saved.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from google.protobuf.message import DecodeError

from revstore.interfaces.backend import Backend
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry, EntryType
from revstore_commands.offline.check import Report
from revstore_commands.offline.member_files import MemberFiles
from revstore_commands.offline.salvage_rows import (
    OLD_CLUSTER_KEYSPACES,
    copy_store,
    load_current_rows,
)
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.startup.conf_entries import draft_store
from revstore_member.state.apply import entries
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.dispatch import decode_entry
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag


def plan_salvage(
    files: MemberFiles, report: Report, losses: list[str]
) -> tuple[Callable[[Backend], Store], list[bytes]]:
    """Return a function that fills the new backend, and the requests to apply then."""
    state = files.state()
    log = _own_log(files)
    losses += filter(None, [report.shortfall])
    damaged = report.damaged_keyspaces.difference(OLD_CLUSTER_KEYSPACES)
    applied = state.applied_index if state else 0
    load: Callable[[Backend], Store]
    if state is not None and not damaged:
        load = partial(copy_store, files, state)
    elif _log_has_everything(files):
        load = Store  # An empty one.
        applied = 0
    else:
        load = partial(load_current_rows, files, state or StoreState(), damaged, losses)
        if not applied and log is not None:
            # The applied index is lost, but it was at least that of the log's snapshot.
            applied = log.snapshot.index
            losses.append(f"entries after {applied} may have been applied twice")
    alarms = Alarms(draft_store(report.alarm_rows if applied else ()))
    requests = _read_requests(files, applied, losses)
    return load, [data for data in requests if _passes_alarms(alarms, data)]


def has_lost_auth(files: MemberFiles, report: Report) -> bool:
    """Return whether users, roles or the switch that enables them may be lost."""
    state = files.state()
    # A backend that cannot be opened reads as an empty one, with no damaged keyspace.
    is_empty = state is not None and not state.applied_index
    is_damaged = tables.AUTH in report.damaged_keyspaces
    return (is_empty or is_damaged) and not _log_has_everything(files)


def _log_has_everything(files: MemberFiles) -> bool:
    state = files.state()
    log = _own_log(files)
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
        # A new leader's entry replaces those at its index and after it.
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


def _passes_alarms(alarms: Alarms, data: bytes) -> bool:
    """Return whether to replay a request. An alarm request only updates ``alarms``.

    The new member has no alarms, so it would apply writes that the old one rejected.
    """
    if not alarms.any and entries.decode(data).tag != Tag.ALARM:
        return True
    entry = decode_entry(data)
    if entry.tag == Tag.ALARM:
        alarms.apply(entry.request)
        return False
    return alarms.check_request(entry.tag, entry.request) is None


def is_request(entry: Entry) -> bool:
    """Return whether an entry is a readable request that applies to a new cluster."""
    if entry.type is EntryType.NORMAL and entry.data:
        with suppress(DecodeError):
            # Even the entries in which the old members published their names stay: they
            # can change how later entries are applied (docs/design/apply-rules.md).
            return entries.decode(entry.data).tag != Tag.DOWNGRADE_INFO_SET
    return False
