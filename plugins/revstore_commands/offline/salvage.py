"""``revstore check --salvage``: saves what is readable of a damaged directory or backup.

The result is a new data directory with a single-member cluster, and a list of what was
lost. The new member has new IDs: its data may differ from the old cluster's, so the two
must never meet. See docs/troubleshooting.md for what is kept.

``salvage_plan`` chooses the parts of a directory to use, ``salvage_rows`` loads them,
and ``salvage_access`` keeps the result protected if its users were lost.
"""

from __future__ import annotations

import secrets
import sqlite3
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Literal, cast

import msgspec

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Backend
from revstore.interfaces.recoveries import Recoveries, Restore
from revstore.plugin.manager import PluginManager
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
    MemberFiles,
)
from revstore_commands.offline.restore import build_new_cluster
from revstore_commands.offline.salvage_access import has_damaged_auth, load_with_auth
from revstore_commands.offline.salvage_plan import has_lost_auth, plan_salvage
from revstore_member.backup import file as backup_file
from revstore_member.backup.load import load_store
from revstore_member.backup.readable import ReadableBackup
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.replica.startup.stopped_member import NO_OPTIONS, SourceOptions
from revstore_member.state.apply import entries
from revstore_member.state.apply.recoveries import (
    ANY_REVISION,
    jump_target,
    make_request,
)
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag

SELF_CONTAINED = ("lmdb", "rocksdb", "segment")
"""The plugins whose files stay in their directory, whatever their options are."""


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
            is_auth_in_doubt = has_lost_auth(files, report)
            settings = _separate_settings(files, settings, plugins, changes)
        else:
            report = check(path, plugins, options, lambda done: progress(done / 2))
            backup = stack.enter_context(ReadableBackup(path, backup_file.no_progress))
            load = partial(_load_backup, backup, settings.data_dir)
            if report.problems:
                losses.append("any key may be missing, outdated or wrong")
            is_auth_in_doubt = bool(report.problems) and has_damaged_auth(backup)
        if is_auth_in_doubt:
            load = partial(load_with_auth, load, requests, losses)
            requests = []  # That function applies them.
        # A random token gives the member and the cluster new IDs.
        settings = msgspec.structs.replace(
            settings, initial_cluster={}, cluster_token=secrets.token_hex(8)
        )
        # Only a directory without losses has every revision that clients have seen. Any
        # other source must skip ahead, or those revisions would be used again.
        jump = [_jump_entry(report.revision)] if losses or path.is_file() else []
        try:
            result = build_new_cluster(
                settings, plugins, load, requests + jump, jumps=bool(jump)
            )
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
    """Return the log entry that skips to a much higher revision, as after a restore."""
    now = time.time()
    jump = Recoveries((Restore(ANY_REVISION, jump_target(revision, now)),))
    payload = make_request(jump).SerializeToString()
    return entries.RequestEncoder(int(now * 1e6)).encode(Tag.LEASE_CHECKPOINT, payload)


def _separate_settings(
    files: MemberFiles,
    settings: MemberSettings,
    plugins: PluginManager,
    changes: list[str],
) -> MemberSettings:
    """Return settings that cannot write to the old member's data.

    A line for the user is added to ``changes`` for each plugin that had to change.
    """

    def choose(kind: Literal["backend", "wal"], default: str) -> PluginChoice:
        wanted: PluginChoice = getattr(settings, kind)
        if wanted.name != files.manifest[kind] or wanted.name in SELF_CONTAINED:
            return wanted
        # Any other plugin may keep its data outside the directory, where the same
        # options would overwrite the old member's. One that supports inspection is safe
        # with its default options.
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
