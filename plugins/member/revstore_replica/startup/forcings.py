"""The note in which a member records each time that it was forced into a new cluster.

Its former peers ask for these records, to learn that they were left behind.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from revstore.common import logs
from revstore_replica.damage import repair
from revstore_replica.peers.standing import Forcing
from revstore_replica.startup import layout

LOG = logs.get(__name__)


def read_forcings(files: repair.Files) -> tuple[Forcing, ...]:
    """Return the recoveries that the directory's member was the survivor of."""
    return repair.read_note(files, layout.FORCINGS, tuple[Forcing, ...]) or ()


def record_forcing(files: repair.Files, forcing: Forcing) -> None:
    """Call this once the removals are in the log, or the note could stop a real peer."""
    note = _encode_forcings([*read_forcings(files), forcing])
    repair.try_note(files, layout.FORCINGS, note)


def drop_unconfirmed_forcings(files: repair.Files, removed: Collection[int]) -> None:
    """Forget the recoveries whose removals are not among those in the log.

    The note outlasts its log if a backup is put back over the directory.

    Raises: StorageError, since the peers would take a remaining note as confirmed.
    """
    recorded = read_forcings(files)
    confirmed = [each for each in recorded if each.removed.issubset(removed)]
    if len(confirmed) < len(recorded):
        LOG.info("forgetting a forced recovery that is not in this member's log")
        files.write_note(layout.FORCINGS, _encode_forcings(confirmed))


def _encode_forcings(forcings: Sequence[Forcing]) -> bytes | None:
    return msgspec.json.encode(forcings, order="deterministic") if forcings else None
