"""Loads one full backup, and replays the Raft entries after it, in bounded memory.

The full backup is called a *base*, and is stored in parts. The entries are in numbered
objects, the *segments*. Both belong to a *span*, within which no entry is missing.
``history.py`` chooses the span and the base. The ``Replayer`` is the temporary store
that receives the data.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path

from revstore.errors import CorruptionError
from revstore.interfaces.listener import LogPosition, Replayer
from revstore_archive.catalog import Moment, Span, read_timeline
from revstore_archive.downloads import prefetch
from revstore_archive.headers import BaseHeader, Parent, PartHeader, SegmentHeader
from revstore_archive.objects import Archive, DamagedObjectError, numbered
from revstore_archive.segment_files import Segment, read_segments, single

Progress = Callable[[int], None]
"""Gets the number of bytes that have been processed since the last call."""
Stop = Callable[[LogPosition, int], bool]
"""Decides from the position, and the time of the next entry, whether to stop."""


class SpanReader:
    """Reads a span from one of its bases on.

    Every method can raise DamagedObjectError or StorageError, and ConfigError if the
    encryption key is missing or wrong.
    """

    def __init__(self, archive: Archive, span: Span, base: BaseHeader) -> None:
        self._archive = archive
        self._span = span
        self._base = base
        self.moment = Moment(base.position, base.time_us)
        """The last state that ``replay`` has reached."""
        self.is_at_end = False
        """True if ``replay`` has run out of entries before ``stop`` ended it. A restore
        to a time then warns that later changes may not have been archived.
        """
        self.uncertain_between: tuple[int, int] | None = None
        """The earliest and latest time at which the next entry can have been committed.

        Leader A commits a put at 10:00:00 and dies. B learns of it at 10:00:05, and
        records that time, marked as ``late``. A replay to 10:00:02 stops before the
        put, although clients had seen it. So this is set if the next entry is marked.
        """
        self.problems: list[str] = []
        """Damaged objects whose entries could be read from other objects."""

    def parts(self) -> Iterator[bytes]:
        """Yield the base backup's file, part by part."""
        folder = f"{self._span.name}/parts/{self._base.id}"
        names = (f"{folder}/{numbered(number)}" for number in range(self._base.parts))
        return prefetch(lambda name: self._archive.read(name, PartHeader)[1], names)

    def segments(self) -> Iterator[Segment]:
        """Yield the segments that have entries after the base."""
        span, base, index = self._span, self._base, self._base.position.index
        for header, body in read_segments(
            self._archive,
            span.name,
            base.first_segment,
            span.last_number,
            self.problems,
        ):
            if header.first_index > index + 1:
                raise self._archive.damaged(span.name, f"has no entry {index + 1}")
            if header.end.index > index:
                index = header.end.index
                yield header, body

    def load(self, replayer: Replayer, scratch: Path, progress: Progress) -> None:
        """Put the base's state into ``replayer``. ``scratch`` is for its file."""
        if self._base.is_stand_in:
            self._load_parent(replayer, scratch)
            return

        def chunks() -> Iterator[bytes]:
            for part in self.parts():
                yield part
                progress(len(part))

        replayer.load_chunks(chunks(), scratch / "base.db")

    def _load_parent(self, replayer: Replayer, scratch: Path) -> None:
        """Rebuild the store's first state, its *parent*, in place of a base.

        Store B is restored from store A's revision 100, uploads its writes 101 to 105,
        and is lost before its first base is complete. B's span then has a placeholder
        for the base (``is_stand_in``). So restore A's revision 100 again, and B's
        segments can be replayed on that. If B began empty, there is nothing to load.
        """
        replayer.clear()
        if (found := self._parent()) is None:
            return
        reader, parent = found
        reader.load(replayer, scratch, lambda size: None)
        reader.replay(replayer, stop=lambda position, _: position.index == parent.index)
        # B's restore also cleared NOSPACE alarms, and may have raised the revision. B's
        # entries were applied to the result, so do the same. ``drops_nospace`` is False
        # for an older release's restore, which kept the alarms. If such a restore
        # raised the revision, the span has no placeholder (``new_span.py``).
        if parent.drops_nospace:
            replayer.repeat_restore(parent.jumped_to or parent.revision)

    def _parent(self) -> tuple[SpanReader, Parent] | None:
        """Return a reader that can reach the parent, and the parent itself.

        Returns None if the parent is an empty store.
        """
        archive, name = self._archive, self._span.name
        first_segment = archive.header(f"{name}/{single(0).path}", SegmentHeader)
        parent = first_segment.origin.parent
        if parent is None or not parent.span:
            return None
        for span in read_timeline(archive, parent.span.partition("/")[0]):
            bases = [base for base in span.bases if base.position.index <= parent.index]
            if span.name != parent.span or not bases:
                continue
            # Either the segments lead to the parent, or the base is exactly there.
            end = span.last.end.index if span.last else 0
            if max(end, bases[-1].position.index) >= parent.index:
                return SpanReader(archive, span, bases[-1]), parent
        problem = f"has no base backup, and {parent.span} no longer has its first state"
        raise archive.damaged(name, problem)

    def replay(
        self, replayer: Replayer, stop: Stop, progress: Progress = lambda size: None
    ) -> None:
        """Apply entries to the loaded base, until ``stop`` or the end of the span."""
        position, logged_bytes = self._base.position, self._base.logged_bytes
        exact_us = self.moment.time_us  # The last time that is not marked as late.
        if stop(position, exact_us):
            return
        for header, body in self.segments():
            revision, late = position.revision, set(body.late)
            # The segment may begin with entries that have been applied already.
            first_offset = position.index + 1 - header.first_index
            for offset in range(first_offset, len(body.terms)):
                time_us, request = body.times_us[offset], body.requests[offset]
                if stop(position, time_us):
                    self.uncertain_between = (
                        (exact_us, time_us) if offset in late else None
                    )
                    return
                revision = replayer.apply(request) if request else revision
                position = LogPosition(position.index + 1, body.terms[offset], revision)
                self.moment = Moment(position, time_us)
                exact_us = exact_us if offset in late else time_us
            # The header has the revision that the real store reached, so a replay that
            # applies entries differently fails here instead of giving other data.
            if position != header.end:
                raise CorruptionError(
                    f"replaying {self._span.name} gives {position}, but the store "
                    f"reached {header.end}; restore with the release that wrote it"
                )
            progress(header.logged_bytes - logged_bytes)
            logged_bytes = header.logged_bytes
            if stop(position, header.time_us):
                return  # The next segment is not needed, and may be damaged.
        self.is_at_end = True

    def last_intact(self) -> Moment | None:
        """Return the newest moment whose objects are intact, without replaying."""
        moment = None
        try:
            deque(self.parts(), maxlen=0)  # Reading them verifies them.
            if self._base.is_stand_in and (found := self._parent()):
                reader, parent = found
                reached = reader.last_intact()
                if reached is None or reached.position.index < parent.index:
                    return None
            moment = self.moment
            for header, _ in self.segments():
                moment = Moment(header.end, header.time_us)
        except DamagedObjectError:
            pass
        return moment
