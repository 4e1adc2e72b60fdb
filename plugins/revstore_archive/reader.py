"""Reads a span's base backups and entries, in order and in bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.listener import LogPosition, Replayer
from revstore_archive.catalog import Moment, Span, read_timeline
from revstore_archive.downloads import prefetch
from revstore_archive.objects import (
    Archive,
    BaseHeader,
    DamagedObjectError,
    Parent,
    PartHeader,
    SegmentHeader,
    numbered,
)
from revstore_archive.segment_files import Segment, read_segments, single

Progress = Callable[[int], None]
Stop = Callable[[LogPosition, int], bool]
"""Decides from the position, and the time of the next entry, whether to stop."""


class SpanReader:
    """Reads a span from one of its bases on.

    Every method raises DamagedObjectError, StorageError, and ConfigError for a key.
    """

    def __init__(self, archive: Archive, span: Span, base: BaseHeader) -> None:
        self._archive = archive
        self._span = span
        self._base = base
        self.moment = Moment(base.position, base.time_us)
        """The last state that ``replay`` has reached."""
        self.is_at_end = False
        self.uncertain_between: tuple[int, int] | None = None
        """If the next entry's time is uncertain, the times between which it lies."""
        self.problems: list[str] = []
        """Damaged objects that others have replaced."""

    def parts(self) -> Iterator[bytes]:
        """Yield the base backup's file in files."""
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
        """Download the base, and load it."""
        if not self._base.id:
            replayer.clear()
            if found := self._parent():
                reader, parent = found
                reader.load(replayer, scratch, lambda size: None)
                reader.replay(replayer, lambda at, _: at.index == parent.index)
                if parent.drops_nospace:
                    replayer.repeat_restore(parent.bumped_to or parent.revision)
            return
        file = scratch / "base.db"
        try:
            with file.open("wb") as output:
                for part in self.parts():
                    output.write(part)
                    progress(len(part))
            replayer.load(file)
        except OSError as exc:
            hint = "set TMPDIR to a directory with more space"
            raise StorageError(f"cannot write {file}: {exc}; {hint}") from exc
        finally:
            file.unlink(missing_ok=True)

    def _parent(self) -> tuple[SpanReader, Parent] | None:
        """Return the first state and a reader for it, unless that state is empty."""
        archive, name = self._archive, self._span.name
        parent = archive.header(f"{name}/{single(0).path}", SegmentHeader).origin.parent
        if parent is None or not parent.span:
            return None
        for span in read_timeline(archive, parent.span.partition("/")[0]):
            bases = [base for base in span.bases if base.position.index <= parent.index]
            if span.name != parent.span or not bases:
                continue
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
        if stop(position, exact_us := self.moment.time_us):
            return
        for header, body in self.segments():
            revision, late = position.revision, set(body.late)
            for offset in range(
                position.index + 1 - header.first_index, len(body.terms)
            ):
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
            deque(self.parts(), maxlen=0)
            if not self._base.id and (found := self._parent()):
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
