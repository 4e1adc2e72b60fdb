"""Converts the files in which a data directory used to record forced recoveries.

A *forced recovery* is a start with ``--force-new-cluster``: one member, the *survivor*,
removes all others and continues alone. Each is recorded in ``Recoveries``, which the
cluster replicates. An older directory has up to three files (*notes*) instead:

``forcings.json``
    The recoveries in which this member was the survivor. They go into
    ``Recoveries.forced``.
``outlived.json``
    A member normally stops serving when it learns that a survivor has removed it. But
    if its cluster has kept a quorum without the survivor, it keeps serving, even after
    a restart. This file lists the recoveries for which that was so, by their times,
    which serve as IDs. They go into ``Recoveries.splits``.
``member/archive.json``
    Its field ``is_forced`` means that the operator used ``--force-new-cluster`` to keep
    this data, although the archive (the continuous backup) had later writes. It becomes
    a recovery with ``is_chosen``, so that the member can start despite those writes.

The conversion changes only this member's record. The peers get the additions from
``revstore_features.integrity.identity.record_sync``.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from revstore.interfaces.recoveries import ForcedRecovery, Recoveries
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage.notes import Files, read_note
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.conf_entries import logged_removals
from revstore_member.state.apply.recoveries import add_forced_recoveries
from revstore_member.state.mvcc.store import Store

ARCHIVE_FILE = "member/archive.json"
"""The archive still uses this file, so only its field ``is_forced`` is removed."""


def convert_notes(
    files: Files, wal: Wal, store: Store, member_id: int, unix_time: float
) -> None:
    """Convert and remove the notes, if there are any. Raises: StorageError.

    ``is_forced`` was stored without a time, so its recovery is dated ``unix_time``.
    """
    noted = read_note(files, layout.FORCINGS, tuple[ForcedRecovery, ...]) or ()
    splits = read_note(files, layout.OUTLIVED, frozenset[float]) or frozenset()
    archive_fields = read_note(files, ARCHIVE_FILE, dict[str, Any]) or {}
    was_chosen = archive_fields.pop("is_forced", False)
    if not (noted or splits or was_chosen):
        return
    # An operator may have undone a recovery by copying a backup over the directory.
    # That replaces the log, but does not delete the note. So a recovery counts only if
    # the log still shows the removal of the peers.
    removed = logged_removals(wal, store)
    # The old format names no survivor, because a member noted only its own recoveries.
    recoveries = [
        replace(recovery, survivor=member_id)
        for recovery in noted
        if recovery.removed <= removed
    ]
    if was_chosen:
        recoveries.append(ForcedRecovery(unix_time, survivor=member_id, is_chosen=True))
    add_forced_recoveries(store, Recoveries(forced=tuple(recoveries), splits=splits))
    if store.backend.capabilities.persistent:
        # Sync the record before deleting the notes, or a crash could lose both.
        store.flushes.flush(sync=True)
        files.write_note(layout.FORCINGS, None)
        files.write_note(layout.OUTLIVED, None)
    elif was_chosen:
        # A backend in memory forgets the record, so each start converts the notes again.
        # Move the choice into a note that has its date. The later of two choices wins,
        # so a new date at each start would override one that was made elsewhere since.
        files.write_note(layout.FORCINGS, msgspec.json.encode(recoveries))
    if was_chosen:
        files.write_note(ARCHIVE_FILE, msgspec.json.encode(archive_fields))
