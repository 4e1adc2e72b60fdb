"""Restores a store from its archive, to a revision, a time, or the newest state.

The archive has full backups, called *bases*, and the Raft entries after them. They are
grouped in *spans*, within which no entry is missing. The spans of one store form its
*timeline*. To restore revision 250 from a span with bases at revisions 1, 100 and 200:

1. Choose that span, among all in the archive (``_plan``).
2. Load the base at 200, and replay the entries up to revision 250 (``reader.py``).

If that fails, the cause decides what comes next:

====================================  ================================================
the base at 200 is damaged            try the base at 100, which needs a longer replay
the entries for 230 are damaged       fail, because the base at 100 needs them too
the running leader has just expired   plan again
the base
====================================  ================================================

If damage blocks the way to the requested state, the *target*, the restore fails. Its
error names the newest state that is intact, so that the user can ask for that.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from pathlib import Path

import msgspec

from revstore.errors import ConfigError, CorruptionError, StorageError
from revstore.hookspecs import DEPLOYMENT
from revstore.interfaces.listener import Deployment, History, LogPosition, Replayer
from revstore_archive.catalog import Span, has_expired
from revstore_archive.clock_steps import resolve_time
from revstore_archive.deployment_choice import spans_for
from revstore_archive.downloads import Downloads
from revstore_archive.families import families
from revstore_archive.headers import BaseHeader, Origin, Parent
from revstore_archive.objects import DamagedObjectError
from revstore_archive.options import Values, check_is_past, open_archive, parse_target
from revstore_archive.reader import Progress, SpanReader
from revstore_archive.restore_warnings import restore_warnings
from revstore_archive.retry import status_logger
from revstore_archive.selection import (
    choose_span,
    lacks_base,
    newest_time_us,
    origins,
    read_spans,
    usable_bases,
)
from revstore_archive.times import format_time

PLANS_MAX = 5
"""The number of attempts, if the base of each expires while it is being read."""


class _Outcome(Enum):
    """The result of an attempt to restore from one base."""

    REACHED = auto()
    BASE_UNUSABLE = auto()
    """The base cannot be loaded. An older one may still lead to the target."""
    LOG_BROKEN = auto()
    """The base is intact, but the entries after it do not lead to the target."""


class _ExpiredError(Exception):
    """The retention has deleted the base that a restore was reading."""


class ArchivedHistory(History):
    """One restore. Creating it makes the plan; see ``History`` for the rest."""

    def __init__(self, url: str, values: Values, *, is_automatic: bool = False) -> None:
        """``values`` has the flags. ``is_automatic`` is set for ``--restore-if-empty``.

        Raises: ConfigError, PluginError, StorageError, UsageError.
        """
        self._is_automatic = is_automatic
        self._target = parse_target(values)
        self._log_status = status_logger()
        self._archive = open_archive(url, values, self._report)
        self._deployment: Deployment | None = values.get(DEPLOYMENT)
        """The cluster token and URLs that the restored store will have, if known."""
        self._plan()

    def _report(self, status: str) -> None:
        (self.on_status or self._log_status)(status)

    def _plan(self) -> None:
        target = self._target
        self._spans = read_spans(self._archive, target.timeline)
        """All spans, oldest first, or those of the timeline that the user has named."""
        if target.time_us is not None:
            check_is_past(target.time_us, newest_time_us(self._spans))
            self._spans = resolve_time(self._spans, target.time_us)
        self._eligible = self._spans
        """``_spans``, without those of other clusters that share the archive."""
        if not target.timeline:
            self._eligible = spans_for(
                self._archive, self._spans, self._deployment, target
            )
        self._span = span = choose_span(self._eligible, target)
        self.had_peers = span.last is not None and span.last.is_from_cluster
        self._bases = usable_bases(span, target)
        """The bases of ``_span`` from which the target can be reached, best first."""
        if self._bases:
            base = self._bases[0]
            logged_bytes = span.last.logged_bytes if span.last else 0
            # For the progress bar: the base, and all entries after it.
            self.size_bytes = base.size_bytes + max(logged_bytes - base.logged_bytes, 0)

    def replay(self, replayer: Replayer, scratch: Path, progress: Progress) -> str:
        archive = self._archive
        # A cache would put plain objects on the disk of an encrypted store.
        if not archive.bucket.is_remote or replayer.has_layers:
            return self._replay_plans(replayer, scratch, progress)
        # Keep the downloads, so that a second attempt need not repeat them.
        archive.downloads = downloads = Downloads(scratch.parent, archive.url)
        try:
            description = self._replay_plans(replayer, scratch, progress)
        except (ConfigError, StorageError) as exc:
            if downloads.is_kept():
                hint = f"{downloads.path} keeps the downloads for the next attempt"
                exc.args = (f"{exc}\n{hint}",)
            raise
        downloads.remove()
        return description

    def _replay_plans(
        self, replayer: Replayer, scratch: Path, progress: Progress
    ) -> str:
        for _ in range(PLANS_MAX):
            try:
                return self._replay(replayer, scratch, progress)
            except _ExpiredError:
                self._plan()
        raise StorageError(
            f"the base backups in {self._archive.url} expire faster than they can be "
            "restored; raise --archive-retention, or stop the store"
        )

    def _candidate_bases(self) -> Iterator[tuple[Span, BaseHeader]]:
        """Yield the bases that lead to the target, best first, each with its span."""
        yield from ((self._span, base) for base in self._bases)
        # Say that the target is revision 250, and the store was still at 250 when its
        # next span began. That span's first base has the right keys too. It is the last
        # resort: it may have later changes to leases or users, which make no revision.
        for span in self._spans[self._spans.index(self._span) + 1 :]:
            if span.timeline != self._span.timeline:
                continue
            for base in span.bases:
                if base.position.revision == self._target.revision:
                    yield span, base

    def _replay(self, replayer: Replayer, scratch: Path, progress: Progress) -> str:
        """Try the bases in turn, and return the description of the first success."""
        problems = list(self._span.problems)
        key_errors: list[ConfigError] = []
        has_broken_log = False
        for span, base in self._candidate_bases():
            # Once a replay has failed, an older base would need the same entries, and
            # more. Only a base at the target itself can do without them.
            if has_broken_log and base.position.revision != self._target.revision:
                continue
            reader = SpanReader(self._archive, span, base)
            outcome, error = self._try_base(reader, replayer, scratch, progress)
            if error is not None:
                if has_expired(self._archive, span.name, base):
                    raise _ExpiredError from error
                problems.append(str(error))
            if isinstance(error, ConfigError):  # The encryption key is missing.
                key_errors.append(error)
            if outcome is _Outcome.REACHED:
                problems += reader.problems
                self.note = self._note(span, reader.moment.position)
                self.warnings = restore_warnings(
                    self._spans, span, base, self._target, reader, problems
                )
                return self._describe(reader)
            if outcome is _Outcome.LOG_BROKEN:
                has_broken_log = True
        # A missing key is easy to put right, so it must not be reported as damage.
        if key_errors:
            raise key_errors[0]
        if not self._span.has_base:
            problems.append(f"{self._archive.url}/{lacks_base(self._span)}")
        raise self._error(problems)

    def _try_base(
        self, reader: SpanReader, replayer: Replayer, scratch: Path, progress: Progress
    ) -> tuple[_Outcome, ConfigError | DamagedObjectError | None]:
        """Load one base and replay from it. Return the outcome, and any error on the way."""
        try:
            reader.load(replayer, scratch, progress)
        except (ConfigError, DamagedObjectError) as exc:
            return _Outcome.BASE_UNUSABLE, exc
        error = None
        try:
            reader.replay(replayer, self._should_stop, progress)
        except (ConfigError, DamagedObjectError) as exc:
            if self._target.time_us != reader.moment.time_us:
                return _Outcome.LOG_BROKEN, exc
            # The entries are intact up to 10:00:00, and the user has asked for just
            # that time, as ``_advice`` suggests. The replay met the damage only because
            # it reads on until it sees a later time. So the error becomes a warning. If
            # a lost entry had the very same time, the result lacks it.
            error = exc
        is_reached = self._is_reached(reader)
        return _Outcome.REACHED if is_reached else _Outcome.LOG_BROKEN, error

    def _note(self, span: Span, position: LogPosition) -> str:
        """Return a record of this restore, which the new store keeps in its data.

        If that store archives too, it puts the record into its own timeline
        (``new_timeline.py``). A later restore then knows that the new timeline carries
        on this one, and takes it without asking the user to choose.
        """
        if (origin := origins(self._spans).get(span.timeline)) is None:
            return ""
        parent = Parent(
            span.name,
            position.index,
            position.revision,
            was_newest=self._target.revision is None and self._target.time_us is None,
            drops_nospace=True,  # Every restore clears the NOSPACE alarms.
            is_automatic=self._is_automatic,
        )
        restored = Origin(origin.family, parent.revision, parent=parent)
        return msgspec.json.encode(restored).decode()

    def _should_stop(self, position: LogPosition, next_time_us: int) -> bool:
        """Return whether the replay ends at ``position``, before the next entry."""
        revision, time_us, _ = self._target
        if revision is not None:
            return position.revision >= revision
        if time_us is None:
            return False  # The target is the newest state.
        # If the leader's clock was set back from 10:05 to 9:55, then 10:00 occurs
        # twice. ``time_indexes`` has the entries of the occurrence that is meant, so
        # stop neither before nor after them.
        indexes = self._span.time_indexes
        if position.index < indexes.start:
            return False
        return next_time_us > time_us or position.index + 1 >= indexes.stop

    def _is_reached(self, reader: SpanReader) -> bool:
        """Return whether a replay has reached the target, and not just the last entry."""
        position = reader.moment.position
        if self._target.revision is not None:
            return position.revision == self._target.revision
        # Say that the best base is at index 900 but damaged, and the entries end at
        # 800. A replay from an older base then ends at 800 without an error, although
        # the target is at 900 or later.
        return position.index >= self._bases[0].position.index

    def _describe(self, reader: SpanReader) -> str:
        others = {span.timeline for span in self._spans} - {self._span.timeline}
        text = f"replayed timeline {self._span.timeline} to {reader.moment}"
        if others:
            text += "; the archive has other timelines, see 'revstore archive list'"
        return text

    def _error(self, problems: list[str]) -> CorruptionError:
        """Return an error that names the newest intact moment before the damage."""
        advice = "no earlier moment can be restored"
        by_timeline = families(self._spans)
        family = by_timeline.get(self._span.timeline)
        up_to_chosen = self._eligible[: self._eligible.index(self._span) + 1]
        for span in reversed(up_to_chosen):
            # Do not suggest an unrelated store's data. A store and those restored from
            # it have the same "family". If damage hides ours, any span will do.
            is_related = family is None or by_timeline.get(span.timeline) == family
            if is_related and (found := self._advice(span)):
                advice = found
                break
        return CorruptionError("\n".join([*dict.fromkeys(problems), advice]))

    def _advice(self, span: Span) -> str:
        """Return the options that restore the newest intact moment of a span, or ""."""
        best_first = self._bases if span is self._span else span.bases[::-1]
        for base in best_first:
            reader = SpanReader(self._archive, span, base)
            if moment := reader.last_intact():
                option = f"--to-time {format_time(moment.time_us)}"
                if span.last and span.last.clock_steps:  # The time may be ambiguous.
                    option = f"--to-revision {moment.position.revision}"
                # If the chosen span has no base, there may be no damage: the upload of
                # its first base may be unfinished.
                limit = "before the damage " if self._span.bases else ""
                return (
                    f"the newest moment {limit}that can be restored is {moment}: use "
                    f"--timeline {span.timeline} {option}"
                )
        return ""
