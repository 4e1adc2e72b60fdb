"""Restores a moment of an archive."""

from __future__ import annotations

from pathlib import Path

from revstore.errors import CorruptionError
from revstore.interfaces.listener import History, LogPosition, Replayer
from revstore_archive.catalog import Span
from revstore_archive.clocks import resolve_time
from revstore_archive.objects import Archive, DamagedObjectError, Origin
from revstore_archive.options import Target, check_is_past
from revstore_archive.reader import Progress, SpanReader
from revstore_archive.receipt import Receipt
from revstore_archive.selection import (
    choose_span,
    lacks_base,
    newest_time_us,
    origins,
    read_spans,
    usable_bases,
)
from revstore_archive.times import format_time


class ArchivedHistory(History):
    """See ``History``."""

    def __init__(self, archive: Archive, target: Target) -> None:
        """Raises: ConfigError, StorageError."""
        self._archive = archive
        self._target = target
        self._spans = read_spans(archive, target.timeline)
        if target.time_us is not None:
            check_is_past(target.time_us, newest_time_us(self._spans))
            self._spans = resolve_time(self._spans, target.time_us)
        self._revision = 0
        self._span = span = choose_span(self._spans, target)
        self._bases = usable_bases(span, target)
        if self._bases:
            base = self._bases[0]
            logged_bytes = span.last.logged_bytes if span.last else 0
            self.size_bytes = base.size_bytes + max(logged_bytes - base.logged_bytes, 0)

    def replay(self, replayer: Replayer, scratch: Path, progress: Progress) -> str:
        span, problems = self._span, list(self._span.problems)
        for base in self._bases:
            reader = SpanReader(self._archive, span, base)
            try:
                reader.load(replayer, scratch, progress)
            except DamagedObjectError as exc:
                problems.append(str(exc))
                continue  # An older base and more segments give the same state.
            try:
                reader.replay(replayer, self._should_stop, progress)
            except DamagedObjectError as exc:
                problems.append(str(exc))
                # Up to the last intact entry's time, the next segment adds nothing.
                if self._target.time_us != reader.moment.time_us:
                    raise self._error(problems) from exc
            if self._is_reached(reader):
                self._revision = reader.moment.position.revision
                self.warnings = [f"{p}; the restore did not need it" for p in problems]
                self.warnings += [span.warning] if span.warning else []
                return self._describe(reader)
            break
        if not self._bases:
            problems.append(f"{self._archive.url}/{lacks_base(span)}")
        raise self._error(problems)

    def on_restored(self, directory: Path) -> None:
        if origin := origins(self._spans).get(self._span.timeline):
            Receipt(directory).set_restored(Origin(origin.family, self._revision))

    def _should_stop(self, position: LogPosition, next_time_us: int) -> bool:
        revision, time_us, _ = self._target
        if revision is not None:
            return position.revision >= revision
        timed = self._span.timed
        if time_us is None or position.index < timed.start:
            return False
        return next_time_us > time_us or position.index + 1 >= timed.stop

    def _is_reached(self, reader: SpanReader) -> bool:
        """Return False if the segments end before a damaged base that has the target."""
        position, bases = reader.moment.position, self._bases
        if self._target.revision is not None:
            return position.revision == self._target.revision
        return position.index >= bases[0].position.index

    def _describe(self, reader: SpanReader) -> str:
        others = {span.timeline for span in self._spans} - {self._span.timeline}
        text = f"replayed timeline {self._span.timeline} to {reader.moment}"
        if others:
            text += "; the archive has other timelines, see 'revstore archive list'"
        return text

    def _error(self, problems: list[str]) -> CorruptionError:
        """Return an error that names the newest intact moment before the damage."""
        advice = "no earlier moment can be restored"
        families = {name: o.family for name, o in origins(self._spans).items()}
        family = families.get(self._span.timeline)
        for span in reversed(self._spans[: self._spans.index(self._span) + 1]):
            is_related = family is None or families.get(span.timeline) == family
            if is_related and (found := self._advice(span)):
                advice = found
                break
        return CorruptionError("\n".join([*dict.fromkeys(problems), advice]))

    def _advice(self, span: Span) -> str:
        for base in self._bases if span is self._span else span.bases[::-1]:
            if moment := SpanReader(self._archive, span, base).last_intact():
                option = f"--to-time {format_time(moment.time_us)}"
                if span.last and span.last.clock_steps:  # The time may be ambiguous.
                    option = f"--to-revision {moment.position.revision}"
                limit = "before the damage " if self._span.bases else ""
                return (
                    f"the newest moment {limit}that can be restored is {moment}: use "
                    f"--timeline {span.timeline} {option}"
                )
        return ""
