"""Verifies a stopped member's directory or a backup, without changing it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import msgspec

from revstore.common.damage import ADVICE
from revstore.common.file_kinds import wrong_kind
from revstore.errors import ConfigError, CorruptionError, DivergedError
from revstore.interfaces.backend import Pair
from revstore.plugin.manager import PluginManager
from revstore_commands.offline.member_files import InspectionView, MemberFiles
from revstore_member.backup.file import may_be_backup
from revstore_member.backup.readable import ReadableBackup
from revstore_member.replica.damage.log_ids import is_rebuilding, publishes
from revstore_member.replica.damage.notes import find_restriction
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.external.cache import is_cache
from revstore_member.replica.startup.checks import MemberStorage, check_log_range
from revstore_member.replica.startup.conf_entries import draft_store
from revstore_member.replica.startup.manifest import DAMAGED
from revstore_member.replica.startup.stopped_member import (
    NO_OPTIONS,
    OPTIONS_HINT,
    SourceOptions,
)
from revstore_member.replica.storage.snapshot_inbox import FileInbox
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.entries import decode_log_id, decode_metadata
from revstore_member.state.migrations.old_rows import check_view
from revstore_member.state.mvcc import tables

OnProgress = Callable[[float], None]
"""Called with the fraction of the work that is done."""

_ROWS_SHARE = 0.8
"""The rest of the time goes to the engine's own structures."""


class Report(msgspec.Struct):
    """The result of a check."""

    revision: int = 0
    """0 if it is unknown. For a directory, the log may hold later revisions."""
    keys: int = 0
    """The number of intact keys at that revision."""
    problems: list[str] = []
    damaged_keys: list[bytes] = []
    """Keys whose current value is unreadable, as far as they can be named."""
    damaged_keyspaces: set[str] = set()
    has_old_rows: bool = False
    """True if some rows are in an older format, which has no checksums."""
    shortfall: str = ""
    """The problem that says why even intact files lack acknowledged writes, if any."""
    alarm_rows: list[Pair] = []


def no_progress(done: float) -> None:
    """A progress callback that does nothing."""


def check(
    path: Path,
    plugins: PluginManager,
    options: SourceOptions = NO_OPTIONS,
    progress: OnProgress = no_progress,
) -> Report:
    """Check a data directory or a backup file. Damage is reported, not raised.

    Raises:
        ConfigError: ``path`` is neither.
        LockedError: the directory is open.
        FormatError: the data was written by a newer version.
        StorageError: the check itself could not run.
    """
    if not path.exists():
        raise ConfigError(f"{path} does not exist")
    if not path.is_dir():
        return _check_backup(path, progress)
    with ExitStack() as stack:
        return check_member(MemberFiles(path, options, plugins, stack), progress)


def check_member(files: MemberFiles, progress: OnProgress) -> Report:
    """Check a directory's rows, its engine's structures and its log."""
    state = files.state()
    report = Report(state.revision if state else 0, problems=list(files.problems))
    view, rows, size = InspectionView(files.backend), 0, 0
    stored = sum(file.stat().st_size for file in files.backend_path.glob("*"))
    has_tallies = False
    membership: list[Pair] = []
    for part in check_view(view):
        if part.keyspace == tables.CURRENT:
            # The empty key is a placeholder; see ``export_import``.
            report.keys += sum(bool(key) for key, _ in part.rows)
            report.damaged_keys += [f.key for f in part.findings if f.key]
        elif part.keyspace == tables.CLUSTER:
            membership += part.rows
        elif part.keyspace == tables.ALARM:
            report.alarm_rows += part.rows
        if part.findings:
            report.problems += map(str, part.findings)
            report.damaged_keyspaces.add(part.keyspace)
        rows += len(part.rows)
        size += sum(len(key) + len(value) for key, value in part.rows)
        has_tallies = bool(part.rows_total)
        done = rows / part.rows_total if has_tallies else size / max(stored, 1)
        progress(min(done, 1) * _ROWS_SHARE)
    report.has_old_rows = state is not None and bool(rows) and not has_tallies
    for keyspace, reason in view.gaps:
        report.problems.append(f"{files.backend_path}, keyspace {keyspace!r}: {reason}")
        if not has_tallies:  # Otherwise the tally shows whether rows are missing.
            report.damaged_keyspaces.add(keyspace)
    report.problems += files.backend.problems()
    cluster, applied = None, 0
    if state is not None:
        applied = state.applied_index
        report.problems += _mismatches(files, applied)
        if tables.CLUSTER not in report.damaged_keyspaces:
            cluster = ClusterState(draft_store(membership))
    report.shortfall = _shortfall(files, cluster, applied)
    report.problems += filter(None, [report.shortfall])
    report.damaged_keys = sorted(set(report.damaged_keys))
    return _finish(report, progress)


def _shortfall(files: MemberFiles, cluster: ClusterState | None, applied: int) -> str:
    """Say why the member lacks acknowledged writes, if it does.

    ``cluster`` is None if its rows are damaged; the notes outlive them.
    """
    path, log = files.path, files.recovery
    restriction = find_restriction(RepairFiles(path), path)
    if isinstance(restriction, DivergedError):
        return f"{path} has diverged: it and the other members have different writes"
    if restriction or (cluster is not None and cluster.is_outdated()):
        return f"{path} is outdated: it lacks writes that the other members have"
    if cluster is None or files.log is None or log is None:
        return ""
    if applied < log.snapshot.index:
        return ""
    member_id, _ = decode_metadata(log.metadata)
    log_id = decode_log_id(log.metadata)
    if not is_rebuilding(cluster, member_id, log_id) or any(
        publishes(entry, log_id) for entry in files.log.entries()
    ):
        return ""
    return (
        f"the member in {path} has not finished its repair, so any write may be "
        f"missing; its earlier data was moved to {path / DAMAGED}"
    )


def _mismatches(files: MemberFiles, applied: int) -> Iterator[str]:
    """Yield the ways in which the log and the backend do not fit together."""
    if (log := files.recovery) is None:
        return
    if not log.metadata:
        yield f"{files.wal_path} has no log; {OPTIONS_HINT}"
        return
    if is_cache(log.metadata):
        return  # Its entries are in an external log.
    storage = MemberStorage(files.backend_path, files.wal_path, FileInbox(Path()))
    try:
        check_log_range(storage, applied, log.first_index, log.last_index)
    except CorruptionError as exc:
        yield str(exc)
    if files.is_persistent and applied < log.snapshot.index:
        hint = "" if applied else f"; {OPTIONS_HINT}"
        yield (
            f"{files.backend_path} ends at entry {applied}, but once had entry "
            f"{log.snapshot.index}{hint}"
        )


def _check_backup(path: Path, progress: OnProgress) -> Report:
    if not may_be_backup(path):
        raise ConfigError(wrong_kind(path, "a backup or a data directory"))
    size, done = max(2 * path.stat().st_size, 1), 0

    def advance(count: int) -> None:
        nonlocal done
        done += count
        progress(min(done / size, 1))

    with ReadableBackup(path, advance) as backup:
        revision, keys = backup.read_all(advance)
        return _finish(Report(revision, keys, backup.problems), progress)


def _finish(report: Report, progress: OnProgress) -> Report:
    problems = (problem.removesuffix(f"; {ADVICE}") for problem in report.problems)
    report.problems = list(dict.fromkeys(problems))
    progress(1)
    return report
