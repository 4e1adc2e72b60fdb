"""The stored headers of the archive's objects, and the body of a segment.

A *timeline* is one store's history, and a *span* is a section of it without gaps. A
span has *base backups*, full copies of the store, and numbered *segments* with the log
entries after them. ``objects.py`` shows how a header and a body are stored.

Each segment's header repeats all that is known about its timeline, because older
segments expire. Times are Unix microseconds.

A restored store may *jump*, as with etcd's ``--bump-revision``: it is restored to
revision 50, and goes on at 1000, above all that clients have seen. ``SegmentHeader.jump``
is the record of that. Two other fields may have the 1000 too, for other purposes:
``Parent.jumped_to`` and ``Origin.revision``. They are fixed when the timeline starts, and
the jump may come later. Older headers have only those two.

The stored field names are part of the format. A field can be added if it has a default,
which stands for the objects that lack it. Readers ignore the fields that they do not
know, so members of two releases can take turns as the leader.
"""

from __future__ import annotations

import msgspec

from revstore.interfaces.listener import Deployment, LogPosition, StateHashes
from revstore.interfaces.recoveries import Recoveries


class Parent(msgspec.Struct, frozen=True):
    """The archived state that a store was restored to; by default, an empty store.

    Store B is restored from store A's revision 50, uploads a few segments, and is lost
    before its first base backup is complete. To get B's writes back, a reader *repeats
    the restore*: it rebuilds A's revision 50, changes it as B's restore did, and replays
    B's segments on that (``reader.py``).

    That works only if B's segments begin with its very first write. If so, B sets either
    ``is_start`` or ``jumped_to``.
    """

    span: str = ""
    index: int = 0
    revision: int = 1
    was_newest: bool = False
    """True if the restore asked for the newest state, so it was meant to lose no write."""
    is_start: bool = False
    """True if the restore can be repeated, and B's segments begin at ``revision``."""
    drops_nospace: bool = False
    """True if the restore cleared NOSPACE alarms, so a repetition must clear them too."""
    jumped_to: int = msgspec.field(default=0, name="bumped_to")
    """1000 if the restore can be repeated, and B's segments begin after a jump to 1000.

    A repetition must then jump too. 0 does not mean that the store never jumped: see
    ``SegmentHeader.jump`` for that.
    """
    is_automatic: bool | None = None
    """True if the restore was by ``--restore-if-empty``. It is None in headers that lack
    the field; their restore counts as automatic if ``jumped_to`` is set.

    ``start_check.py`` uses it to tell a store's replacement from a trial restore.
    """


class Origin(msgspec.Struct, frozen=True):
    """The ancestry of a timeline. It is fixed when the timeline starts.

    The fields' examples are for a store B that was restored to revision 50 of store A.
    """

    family: str = ""
    """A random ID, which B inherits from A. Unrelated stores have different ones."""
    revision: int = 0
    """The last revision that the store inherited rather than wrote: 50, or 1000 if the
    timeline begins right after a jump to 1000. Without a known restore, it is the first
    base backup's revision. It is 0 only in headers that lack an origin.
    """
    seen: tuple[str, int] | None = None
    """Where the previous timeline, A's, ended when B's started: its last span, and the
    number of that span's last segment. If A's has grown since, the two stores ran at
    once. None if the archive looked empty.
    """
    parent: Parent | None = None
    """A's state at revision 50. None if that cannot be found in this archive."""
    first_revision: int = 0
    """The revision of the first base backup: 55 if B took five writes before it began
    to archive. It is 0 in headers that lack the field.
    """
    succeeds: str = ""
    """Set if a store lacked writes that its timeline had, and an operator started it
    anyway, with ``--force-new-cluster``. It then gets a new family, and this is the old
    one, so that a restore prefers the new family without asking.
    """


class ClockStep(msgspec.Struct, frozen=True):
    """The leader's clock went back from ``from_us`` to ``to_us`` before ``index``."""

    index: int
    from_us: int
    to_us: int


class SegmentHeader(msgspec.Struct, frozen=True):
    """Describes the entries from ``first_index`` to ``end``, and their timeline.

    In a segment without entries, ``first_index`` is ``end.index + 1``.
    """

    first_index: int
    end: LogPosition
    time_us: int
    """The time of the last entry."""
    logged_bytes: int
    """The uncompressed size of the span's segments up to this one. The difference
    between two such values is the cost of a replay, which decides when a new base is
    due.
    """
    store_ids: frozenset[int]
    """The random IDs of the members' logs. A copy keeps them; a restore does not."""
    last_request: tuple[int, int] | None = None
    """The index and the unique ID of the last request up to ``end``, if known. Copies
    of a store that have diverged differ here, even at the same index and term.
    """
    origin: Origin = Origin()
    elapsed_us: int = 0
    """The timeline's age by monotonic clocks; see ``stopwatch.py``."""
    clock_steps: tuple[ClockStep, ...] = ()
    """The timeline's most recent steps; see ``clock_steps.py``."""
    is_sealed: bool = False
    """True in the empty segment that closes a span. No segment may follow it."""
    has_peers: bool | None = None
    """True if the store had several members, and None in headers that lack the field.
    Use ``is_from_cluster``, which covers that case.
    """
    has_etcd_rules: bool = False
    """False if the entries were applied as early releases of revstore did, which differs
    from etcd in a few cases (docs/design/apply-rules.md).

    A restore ignores it. It is kept for a leader that runs release 0.6.0. When that
    combines small segments into one object, it chooses the format by this field.
    """
    deployment: Deployment | None = None
    """The installation that writes the timeline. A writer that does not know the field
    drops it, so it can be None even after segments that have it.
    """
    jump: tuple[int, int] | None = msgspec.field(default=None, name="skipped")
    """``(50, 1000)`` if the store was restored to revision 50, and jumped to 1000.
    Revisions 51 to 999 never existed in it. Each header takes this from the store's own
    record of its restores, so it is preferred to ``Parent.jumped_to``.
    """
    chosen_at: float | None = None
    """The Unix time, in seconds, at which an operator last started this store with a
    new ``--force-new-cluster``. It is 0 if that never happened, and None in headers
    that lack the field. A member that lacks this timeline's writes may start only if it
    was forced later, because the operator's last decision counts (``start_check.py``).
    """

    @property
    def jumped_to(self) -> int:
        """The revision after the jump, or 0 if none is recorded."""
        return self.jump[1] if self.jump else 0

    def jumped_over(self, revision: int) -> bool:
        if self.jump is None:
            return False
        restored, jumped_to = self.jump
        return restored < revision < jumped_to

    def with_recoveries(self, recoveries: Recoveries) -> SegmentHeader:
        """Fill in ``jump`` and ``chosen_at`` from the store's own record."""
        restore = recoveries.last_restore
        jump = None
        if restore is not None and restore.skipped:
            jump = restore.revision, restore.jumped_to
        return msgspec.structs.replace(self, jump=jump, chosen_at=recoveries.chosen_at)

    @property
    def is_from_cluster(self) -> bool:
        """True if the store had several members."""
        if self.has_peers is None:
            return len(self.store_ids) > 1  # Each member adds an ID.
        return self.has_peers


class SegmentBody(msgspec.Struct, frozen=True):
    """The entries of a segment, in MessagePack. The first three lists are parallel."""

    terms: list[int]
    times_us: list[int]
    requests: list[bytes]
    """Each entry's data. It is empty for elections, membership changes and logins,
    which a restore leaves out.
    """
    late: list[int] = []
    """The offsets of the entries whose time is only an upper bound, because another
    leader or an earlier process committed them.
    """


NO_ENTRIES = SegmentBody([], [], [])


class Head(msgspec.Struct, frozen=True):
    """The number of a recent segment.

    The search for the span's last segment starts there. All segments up to this number
    were written. So if the last of them is lost, a reader reports damage, instead of
    concluding that the span ends earlier.
    """

    number: int


class BaseHeader(msgspec.Struct, frozen=True):
    """Describes a base backup. It is written after all the parts."""

    id: str
    """Empty only if ``is_stand_in``."""
    position: LogPosition
    time_us: int
    """The time at which the backup was opened."""
    first_segment: int
    """A replay starts here: no earlier segment has entries after ``position``."""
    logged_bytes: int
    """``SegmentHeader.logged_bytes`` of the segment before ``first_segment``."""
    size_bytes: int
    parts: int
    hashes: StateHashes
    """Computed by the member from its own data, for ``revstore archive verify``."""
    elapsed_us: int = 0
    """The timeline's age by monotonic clocks, which the retention goes by."""

    @property
    def is_stand_in(self) -> bool:
        """True if there is no such backup, and a reader rebuilds the ``Parent`` instead.

        ``catalog.py`` makes up such a header for a timeline whose first base is not
        complete. It has no parts and no hashes, and is never stored.
        """
        return not self.id


class PartHeader(msgspec.Struct, frozen=True):
    """The empty header of a base backup's part.

    Unknown fields are ignored, so it also serves to open an object of any kind.
    """
