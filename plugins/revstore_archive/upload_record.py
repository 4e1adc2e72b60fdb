"""A member's record of what it has archived, in a file next to its data.

A leader may continue a *span*, a series of uploaded *segments* of log entries, only if
the last segment is part of its own history. Normally it compares the entries
(``log_matching.py``). After a long outage it no longer has them, and this record
answers instead, much as ``archive_status`` does in PostgreSQL.

A copy of the data directory has the record too, but only for the segments from before
the copy, which are its history as well. If the file is lost, the member at worst starts
a new timeline. So it is not synced, and errors are ignored.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from revstore_archive.headers import Origin, SegmentHeader

FILE = "archive.json"
ATTEMPTS_MAX = 64
"""Limits the size of the file during a long outage."""
FORMER_SPANS_MAX = 8


class _Record(msgspec.Struct, frozen=True):
    """The file's JSON."""

    span: str = ""
    """The span that this member has last written to, as ``TIMELINE/SPAN``."""
    index: int = 0
    """Up to this entry, ``span`` is this member's history."""
    attempts: tuple[str, ...] = ()
    """Fingerprints of later uploads, which may have succeeded without a response."""
    former: tuple[tuple[str, int], ...] = ()
    """Earlier values of ``span`` and ``index``, in case an unmounted archive returns."""
    restored_from: Origin | None = None
    """A restored store's origin. Only older files have it; a restore puts the origin
    into the store's data instead, as ``Restore.note``.
    """
    was_outvoted: bool = False


class UploadRecord:
    """Use it from one thread at a time."""

    def __init__(self, directory: Path | None) -> None:
        self._path = directory and directory / FILE
        self._record = _Record()
        with suppress(OSError, msgspec.DecodeError):
            if self._path is not None:
                self._record = msgspec.json.decode(
                    self._path.read_bytes(), type=_Record
                )

    @property
    def span(self) -> str:
        """The span that this member has last written to, or ""."""
        return self._record.span

    @property
    def index(self) -> int:
        """The last entry that ``span`` is known to have."""
        return self._record.index

    @property
    def restored_from(self) -> Origin | None:
        return self._record.restored_from

    @property
    def was_outvoted(self) -> bool:
        """True if the data has differed from the majority's since the last upload.

        A replay of the span might then not give the member's data, so it starts another.
        """
        return self._record.was_outvoted

    def covers(self, span: str, index: int) -> bool:
        """Return whether a span is known to be this member's history up to an entry."""
        return index <= self._spans().get(span, -1)

    def has(self, span: str, header: SegmentHeader) -> bool:
        """Return whether a segment is known to be part of this member's history."""
        is_attempt = _fingerprint(span, header) in self._record.attempts
        return is_attempt or self.covers(span, header.end.index)

    def set_outvoted(self) -> None:
        self._save(replace(self._record, was_outvoted=True))

    def add_attempt(self, span: str, header: SegmentHeader) -> None:
        """Record a segment before it is uploaded."""
        attempts = self._record.attempts
        # In a long outage, the first attempts are the likeliest to have arrived.
        attempts = (*attempts[: ATTEMPTS_MAX - 1], _fingerprint(span, header))
        self._save(replace(self._record, attempts=attempts))

    def confirm(self, span: str, header: SegmentHeader) -> None:
        """Record a segment that is in the archive, and part of this member's history."""
        # This also clears the attempts and ``was_outvoted``, which are settled now.
        former = [each for each in self._spans().items() if each[0] != span]
        self._save(
            _Record(span, header.end.index, former=tuple(former[-FORMER_SPANS_MAX:]))
        )

    def _spans(self) -> dict[str, int]:
        """Return the last confirmed index of each span, oldest span first."""
        record = self._record
        spans = dict(record.former)
        if record.span:
            spans[record.span] = record.index
        return spans

    def close(self) -> None:
        """Stop writing, because the directory is about to be unlocked."""
        self._path = None

    def _save(self, record: _Record) -> None:
        has_changed = record != self._record
        self._record = record
        if has_changed and (path := self._path) is not None:
            with suppress(OSError):
                partial = path.with_suffix(".tmp")
                partial.write_bytes(msgspec.json.encode(record))
                partial.replace(path)


def _fingerprint(span: str, header: SegmentHeader) -> str:
    """Identify a segment. A diverged copy's segment differs in its last request ID."""
    return msgspec.json.encode((span, header.end, header.last_request)).decode()
