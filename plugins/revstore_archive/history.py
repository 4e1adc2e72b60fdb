"""Restores a moment of an archive."""

from __future__ import annotations

from pathlib import Path

from revstore.errors import CorruptionError
from revstore.interfaces.listener import History, LogPosition, Replayer
from revstore_archive.catalog import Span
from revstore_archive.objects import Archive, DamagedObjectError
from revstore_archive.options import Target
from revstore_archive.reader import Progress, SpanReader
from revstore_archive.selection import choose_span, read_spans, usable_bases
from revstore_archive.times import format_time


class ArchivedHistory(History):
    """See ``History``."""

    def __init__(self, archive: Archive, target: Target) -> None:
        """Raises: ConfigError, StorageError."""
        self._archive = archive
        self._target = target
        self._spans = read_spans(archive, target.timeline)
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
                return self._describe(reader, problems)
            break
        if not self._bases:
            problems.append(
                f"{self._archive.url}/{span.name} has no base backup: it is missing, or "
                "its upload has not finished"
            )
        raise self._error(problems)

    def _should_stop(self, position: LogPosition, next_time_us: int) -> bool:
        revision, time_us, _ = self._target
        if revision is not None:
            return position.revision >= revision
        return time_us is not None and next_time_us > time_us

    def _is_reached(self, reader: SpanReader) -> bool:
        """Return False if the segments end before a damaged base that has the target."""
        position, bases = reader.moment.position, self._bases
        if self._target.revision is not None:
            return position.revision == self._target.revision
        return position.index >= bases[0].position.index

    def _describe(self, reader: SpanReader, problems: list[str]) -> str:
        others = {span.timeline for span in self._spans} - {self._span.timeline}
        text = f"replayed timeline {self._span.timeline} to {reader.moment}"
        if others:
            text += "; the archive has other timelines, see 'revstore archive list'"
        notes = [f"warning: {each}; the restore did not need it" for each in problems]
        return "\n".join([*notes, text])

    def _error(self, problems: list[str]) -> CorruptionError:
        """Return an error that names the newest intact moment before the damage."""
        advice = "no earlier moment can be restored"
        for span in reversed(self._spans[: self._spans.index(self._span) + 1]):
            if found := self._advice(span):
                advice = found
                break
        return CorruptionError("\n".join([*dict.fromkeys(problems), advice]))

    def _advice(self, span: Span) -> str:
        for base in self._bases if span is self._span else span.bases[::-1]:
            if moment := SpanReader(self._archive, span, base).last_intact():
                return (
                    f"the newest moment before the damage that can be restored is "
                    f"{moment}: use --timeline {span.timeline} --to-time "
                    f"{format_time(moment.time_us)}"
                )
        return ""
