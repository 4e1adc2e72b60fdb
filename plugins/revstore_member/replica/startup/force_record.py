"""Tells a new ``--force-new-cluster`` from one that was left in the configuration.

The flag removes all other members. Obeying it again at a later restart would split the
rebuilt cluster. So a leftover flag normally takes effect only if the cluster has no
quorum, even with this member. To recognize a leftover, a start records in
``force-flag.json`` whether it had the flag.

The rules are in ``revstore_features.integrity.identity.force_decision``.
"""

from __future__ import annotations

from enum import StrEnum

import msgspec

from revstore.common.platform import boot_id
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import read_note, try_note
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout


class FlagNote(msgspec.Struct, frozen=True):
    """The content of ``force-flag.json``: the flag at the last start."""

    is_given: bool
    boot_id: str = ""
    """The machine's boot ID when the flag last took effect, if the system has one."""


class FlagAge(StrEnum):
    NEW = "the last start did not have the flag"
    LEFTOVER = "the last start had the flag, or may have had it"
    REBOOTED = "leftover, and the machine has restarted since the flag took effect"
    """The flag is then ignored even if the peers are down.

    A power failure may have restarted all machines, and the others may take any time to
    return. Obeying the flag would remove their members, and split the cluster.
    """


class ForceRecord:
    """The flag's state at this start and at the last one."""

    def __init__(self, files: Files, is_given: bool, boot_id: str) -> None:
        self._files = files
        self._current = FlagNote(is_given, boot_id if is_given else "")
        self._previous = read_note(files, layout.FORCE_FLAG, FlagNote)

    @classmethod
    def of(cls, settings: MemberSettings) -> ForceRecord:
        return cls(RepairFiles.of(settings), settings.force_new_cluster, boot_id())

    @property
    def is_new(self) -> bool:
        """True if the flag was added for this start, and so is the operator's choice.

        A member normally refuses to serve if its archive (the continuous backup) has
        writes that it lacks. With a new flag, the operator gives up those writes.
        """
        return self._current.is_given and self.find_age() is FlagAge.NEW

    def find_age(self) -> FlagAge:
        """Return the age of the flag, assuming that this start has it."""
        previous = self._previous
        if previous is None:
            # Either no member has run here, or one ran a release that did not record
            # the flag, and may have had it. A running member writes
            # ``deployment.json``, so that file tells the two cases apart.
            has_run = self._files.read_note(layout.DEPLOYMENT) is not None
            return FlagAge.LEFTOVER if has_run else FlagAge.NEW
        if not previous.is_given:
            return FlagAge.NEW
        is_same_boot = previous.boot_id == self._current.boot_id
        return FlagAge.LEFTOVER if is_same_boot else FlagAge.REBOOTED

    def keep_previous(self) -> None:
        """Make ``save`` keep the old note, because the flag was ignored.

        Otherwise, ``save`` would record the current boot ID. The next start would then
        find ``LEFTOVER`` instead of ``REBOOTED``, and might obey the flag.
        """
        if self._previous is not None:
            self._current = self._previous

    def save(self) -> None:
        """Record this start's flag. Call this once the member is open."""
        note = msgspec.json.encode(self._current)
        try_note(self._files, layout.FORCE_FLAG, note)
