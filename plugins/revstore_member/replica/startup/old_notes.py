"""Upgrades a data directory's record of past starts with ``--force-new-cluster``.

As in etcd, a member that starts with that flag removes all others, and continues alone.
Unlike in etcd, members remember such a *forced recovery*, so that two halves of a cluster
do not both serve by accident. They keep it in the store, as ``Recoveries``.

Release 0.7.0 used small files instead, which a start converts:

    file                 what it says                            becomes
    -------------------  --------------------------------------  ---------------------
    forcings.json        "I was started with the flag, and       ``Recoveries.forced``
                         removed B and C."
    outlived.json        "A has removed me in that way, but I    ``Recoveries.splits``
                         still had a quorum, so I may serve."
    member/archive.json  "My continuous backup had writes that   ``Recoveries.forced``,
    with ``is_forced``   I lack. The operator has used the flag  with ``is_chosen``
                         to give them up, so I may serve."

This changes only the member's own store. It tells its peers later, once it runs.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from revstore.interfaces.recoveries import ForcedRecovery, Recoveries
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import read_note
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.conf_entries import logged_removals
from revstore_member.state.apply.recoveries import add_forced_recoveries
from revstore_member.state.mvcc.store import Store

ARCHIVE_FILE = "member/archive.json"
"""This file is still in use, so only its field ``is_forced`` is removed."""


def convert_notes(
    files: Files, wal: Wal, store: Store, member_id: int, unix_time: float
) -> None:
    """Move the files' content into the store. Raises: StorageError.

    ``unix_time`` is the current time. It dates ``is_forced``, which has no time of its own.
    """
    listed = read_note(files, layout.FORCINGS, tuple[ForcedRecovery, ...]) or ()
    splits = read_note(files, layout.OUTLIVED, frozenset[float]) or frozenset()
    archive_fields = read_note(files, ARCHIVE_FILE, dict[str, Any]) or {}
    had_is_forced = archive_fields.pop("is_forced", False)
    if not (listed or splits or had_is_forced):
        return

    # The old format does not say who was started with the flag: it was this member.
    forced = [
        replace(recovery, survivor=member_id)
        for recovery in _still_in_effect(listed, wal, store)
    ]
    if had_is_forced:
        forced.append(ForcedRecovery(unix_time, survivor=member_id, is_chosen=True))
    add_forced_recoveries(store, Recoveries(forced=tuple(forced), splits=splits))

    if store.backend.capabilities.persistent:
        # Sync the store before deleting the files, or a crash could lose both.
        store.flushes.flush(sync=True)
        files.write_note(layout.FORCINGS, None)
        files.write_note(layout.OUTLIVED, None)
    elif had_is_forced:
        # A backend in memory loses the result, so the files stay, and every start
        # converts them again. But ``is_forced`` must not get a new date each time:
        #
        #   Monday     This member converts ``is_forced``.
        #   Tuesday    It is down. The operator restores its backup as a replacement.
        #   Wednesday  It starts again, and finds the replacement's writes in the backup.
        #
        # The operator's later decision wins, so this member must stop. With Wednesday's
        # date, it would serve. So save Monday's, in the file that has dates.
        files.write_note(layout.FORCINGS, msgspec.json.encode(forced))
    if had_is_forced:
        files.write_note(ARCHIVE_FILE, msgspec.json.encode(archive_fields))


def _still_in_effect(
    recoveries: tuple[ForcedRecovery, ...], wal: Wal, store: Store
) -> list[ForcedRecovery]:
    """Leave out the recoveries whose removals the log no longer shows.

    An operator starts A with the flag, which removes B and C, and then undoes that by
    copying yesterday's files over A's directory. B and C are members again, but
    ``forcings.json`` is still there. If A reported that recovery, they could stop.
    """
    removed = logged_removals(wal, store)
    return [recovery for recovery in recoveries if recovery.removed <= removed]
