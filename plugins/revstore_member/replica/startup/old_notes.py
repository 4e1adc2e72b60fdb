"""Moves the facts that a directory has in notes of its own into the shared record.

Directories have had three such notes. The peers get the facts when they next compare
their records (``revstore_features.integrity.identity.forced_recovery``).
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from revstore.interfaces.recoveries import Forcing, Recoveries
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage import repair
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.conf_entries import logged_removals
from revstore_member.state.apply.recoveries import add_forcings
from revstore_member.state.mvcc.store import Store

RECEIPT = "member/archive.json"
"""Its field ``is_forced`` says that the operator gave up the archive's later writes."""


def convert_notes(
    files: repair.Files, wal: Wal, store: Store, member_id: int, unix_time: float
) -> None:
    """Convert and remove the notes, if there are any. Raises: StorageError."""
    noted = repair.read_note(files, layout.FORCINGS, tuple[Forcing, ...]) or ()
    outlived = repair.read_note(files, layout.OUTLIVED, frozenset[float]) or frozenset()
    receipt = repair.read_note(files, RECEIPT, dict[str, Any]) or {}
    was_chosen = receipt.pop("is_forced", False)
    if not (noted or outlived or was_chosen):
        return
    # A note outlasts its log if a backup is put back over the directory.
    removed = logged_removals(wal, store)
    forcings = [replace(f, survivor=member_id) for f in noted if f.removed <= removed]
    if was_chosen:
        forcings.append(Forcing(unix_time, survivor=member_id, is_chosen=True))
    add_forcings(store, Recoveries(forcings=tuple(forcings), outlived=outlived))
    if not store.backend.capabilities.persistent:
        return  # The notes stay the only durable copy.
    store.flush(sync=True)
    files.write_note(layout.FORCINGS, None)
    files.write_note(layout.OUTLIVED, None)
    if was_chosen:
        files.write_note(RECEIPT, msgspec.json.encode(receipt))
