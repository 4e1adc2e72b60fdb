"""Mutants of the detection and repair of damage; see ``mutants``."""

from __future__ import annotations

from collections.abc import Sequence

from revstore.errors import CorruptionError
from revstore.interfaces.consensus import Message
from revstore_member.replica.damage import notes, rebuild, repair_files
from revstore_member.replica.damage.backend_copy import BackendCopy
from revstore_member.replica.damage.notes import Damage
from revstore_member.replica.damage.rebuild import REPLICATION_TYPES, Rebuild
from revstore_member.replica.damage.rebuild_service import RebuildService
from revstore_member.replica.damage.repair import Repair
from revstore_member.replica.damage.repair_decision import (
    Ids,
    find_rebuild_source,
    find_sources,
)
from revstore_member.replica.damage.scrubber import Scrubber
from revstore_member.replica.replica import Replica
from revstore_member.replica.shell_interface import GuardedShell
from revstore_member.state.mvcc.checks import checked_view
from revstore_member.state.requests import OnResponse
from revstore_sim.mutant_registry import Patch, mutant


@mutant("damage", seeds=(3,))
def rebuilding_member_votes() -> Sequence[Patch]:
    """A member that is being rebuilt votes before it has caught up."""
    original = Rebuild.admits

    def admits(self: Rebuild, message: Message) -> bool:
        return message.type not in REPLICATION_TYPES or original(self, message)

    return [(Rebuild, "admits", admits)]


@mutant("damage", seeds=(1,))
def rebuild_without_fence() -> Sequence[Patch]:
    """A leader lets a member with a new log acknowledge before the fence commits."""
    original = RebuildService._serve_fence

    def serve(self: RebuildService, sender: int, body: bytes, done: OnResponse) -> None:
        if self._view.is_leader:
            self._consensus.report_new_log(sender)
            done(self._view.term.to_bytes(8, "big"))
        original(self, sender, body, done)

    return [(RebuildService, "_serve_fence", serve)]


@mutant("damage")
def new_log_counts_at_once() -> Sequence[Patch]:
    """A member with a new log behaves like any other."""
    return [(rebuild, "is_rebuilding", lambda cluster, member_id, log_id: False)]


@mutant("damage")
def damaged_member_carries_on() -> Sequence[Patch]:
    """A member keeps running after it has found damage."""
    original = Replica.fail

    def fail(self: Replica, error: Exception) -> None:
        if not isinstance(error, CorruptionError):
            original(self, error)

    return [(Replica, "fail", fail)]


@mutant("damage")
def reads_skip_checksums() -> Sequence[Patch]:
    """Reads do not verify rows; only the scrub does."""
    return [(checked_view, "extend", lambda seed, data: seed)]


@mutant("damage", seeds=(3,))
def no_scrub() -> Sequence[Patch]:
    """Rows that no request reads are never verified."""
    return [(Scrubber, "tick", lambda self, now: None)]


@mutant("repairs")
def outdated_mark_in_backend() -> Sequence[Patch]:
    """Only the backend records that a log is outdated, so a copy lifts the mark."""
    return [(notes, "find_restriction", lambda files, data_dir: None)]


@mutant("repairs")
def intact_log_given_up() -> Sequence[Patch]:
    """A member gives up its log whenever a leader claims a quorum without it."""
    original = Repair._repair_from_peers

    async def from_peers(
        self: Repair, damage: Damage, copy: BackendCopy | None
    ) -> Ids | None:
        responses = await self._host.ask(self._peer_urls())
        sources = find_sources(responses, self._settings.peer_urls, self._own_ids(copy))
        has_quorum = find_rebuild_source(sources) is not None
        return await original(self, damage, None if has_quorum else copy)

    return [(Repair, "_repair_from_peers", from_peers)]


@mutant("repairs")
def repair_needs_three_copies() -> Sequence[Patch]:
    """The damaged files are kept even if the new ones then do not fit."""
    return [(repair_files, "make_room", lambda files, is_received: None)]


@mutant("repairs")
def repair_ignores_space() -> Sequence[Patch]:
    """Files are set aside without a look at the free space."""
    return [(Repair, "lack_of_room", lambda self, size, *, keep_log: "")]


@mutant("repairs")
def restart_resets_repair_limit() -> Sequence[Patch]:
    """Only the repairs of the running process count against the limit."""
    original = Repair._recent_repairs

    def recent_repairs(self: Repair) -> list[float]:
        return original(self)[-self.count :] if self.count else []

    return [(Repair, "_recent_repairs", recent_repairs)]


@mutant("repairs")
def damage_escapes_callbacks() -> Sequence[Patch]:
    """Damage that a callback finds is left to the event loop."""
    return [(GuardedShell, "_call", lambda self, callback, *args: callback(*args))]
