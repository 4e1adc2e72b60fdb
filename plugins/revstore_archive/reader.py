"""Reads a span's base backups and entries, in order and in bounded memory."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TypeVar

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.listener import LogPosition, Replayer
from revstore_archive.catalog import Moment, Span
from revstore_archive.objects import (
    Archive,
    BaseHeader,
    DamagedObjectError,
    PartHeader,
    SegmentBody,
    SegmentHeader,
    numbered,
)

T = TypeVar("T")
Progress = Callable[[int], None]
Stop = Callable[[LogPosition, int], bool]
"""Decides from the position, and the time of the next entry, whether to stop."""

DOWNLOADS = 6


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

    def parts(self) -> Iterator[bytes]:
        """Yield the base backup's file in pieces."""
        folder = f"{self._span.name}/parts/{self._base.id}"
        names = (f"{folder}/{numbered(number)}" for number in range(self._base.parts))
        for _, part in _prefetch(partial(self._archive.read, kind=PartHeader), names):
            yield part

    def segments(self) -> Iterator[tuple[SegmentHeader, SegmentBody]]:
        """Yield the segments that have entries after the base."""
        span, index = self._span, self._base.position.index
        numbers = range(self._base.first_segment, span.last_number + 1)
        for header, body in _prefetch(
            partial(self._archive.segment, span.name), numbers
        ):
            if header.first_index > index + 1:
                raise self._archive.damaged(span.name, f"has no entry {index + 1}")
            if header.end.index > index:
                index = header.end.index
                yield header, body

    def load(self, replayer: Replayer, scratch: Path, progress: Progress) -> None:
        """Download the base, and load it."""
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

    def replay(self, replayer: Replayer, stop: Stop, progress: Progress) -> None:
        """Apply entries to the loaded base, until ``stop`` or the end of the span."""
        position, logged_bytes = self._base.position, self._base.logged_bytes
        if stop(position, self.moment.time_us):
            return
        for header, body in self.segments():
            revision, skip = position.revision, position.index + 1 - header.first_index
            for term, time_us, request in zip(
                body.terms[skip:],
                body.times_us[skip:],
                body.requests[skip:],
                strict=True,
            ):
                if stop(position, time_us):
                    return
                revision = replayer.apply(request) if request else revision
                position = LogPosition(position.index + 1, term, revision)
                self.moment = Moment(position, time_us)
            if position != header.end:
                raise CorruptionError(
                    f"replaying {self._span.name} gives {position}, but the store "
                    f"reached {header.end}; restore with the release that wrote it"
                )
            progress(header.logged_bytes - logged_bytes)
            logged_bytes = header.logged_bytes
            if stop(position, header.time_us):
                return  # The next segment is not needed, and may be damaged.

    def last_intact(self) -> Moment | None:
        """Return the newest moment whose objects are intact, without replaying."""
        moment = None
        try:
            deque(self.parts(), maxlen=0)
            moment = self.moment
            for header, _ in self.segments():
                moment = Moment(header.end, header.time_us)
        except DamagedObjectError:
            pass
        return moment


def _prefetch(fetch: Callable[..., T], keys: Iterable[object]) -> Iterator[T]:
    """Like ``map``, with a few calls running ahead."""
    pool = ThreadPoolExecutor(DOWNLOADS, "revstore-download")
    running: deque[Future[T]] = deque()
    try:
        for key in keys:
            running.append(pool.submit(fetch, key))
            if len(running) == DOWNLOADS:
                yield running.popleft().result()
        while running:
            yield running.popleft().result()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
