"""A member's own record of its place in the archive, kept next to its data.

It proves that a span is this member's past when the entries are no longer there to
compare. A copy of the data directory has a copy of it, which covers only the segments
from before the copy. Without it a member has less proof, so it is not synced.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from revstore_archive.objects import Origin, SegmentHeader

FILE = "archive.json"
ATTEMPTS_MAX = 64
FORMER_SPANS_MAX = 8


class _Record(msgspec.Struct, frozen=True):
    span: str = ""
    index: int = 0
    """Up to this entry, ``span`` is this member's history."""
    attempts: tuple[str, ...] = ()
    """Later uploads, which may have succeeded without a response."""
    former: tuple[tuple[str, int], ...] = ()
    """Earlier values of ``span`` and ``index``, for an archive that was away."""
    restored_from: Origin | None = None
    """Only in a directory that was restored before stores had ``Restore.note``."""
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
        """The span that this member has last written or followed, if any."""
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
        """Set if the span may restore to other data, until the member has begun one."""
        return self._record.was_outvoted

    def covers(self, span: str, index: int) -> bool:
        return index <= self._spans().get(span, -1)

    def has(self, span: str, header: SegmentHeader) -> bool:
        """Return whether a segment is known to be part of this member's history."""
        is_attempt = _mark(span, header) in self._record.attempts
        return is_attempt or self.covers(span, header.end.index)

    def set_outvoted(self) -> None:
        self._save(replace(self._record, was_outvoted=True))

    def add_attempt(self, span: str, header: SegmentHeader) -> None:
        """Record a segment before it is uploaded."""
        attempts = self._record.attempts
        # In a long outage, the first attempts are the likeliest to have arrived.
        attempts = (*attempts[: ATTEMPTS_MAX - 1], _mark(span, header))
        self._save(replace(self._record, attempts=attempts))

    def confirm(self, span: str, header: SegmentHeader) -> None:
        """Record a segment that is in the archive, and part of this member's history."""
        former = [each for each in self._spans().items() if each[0] != span]
        self._save(
            _Record(span, header.end.index, former=tuple(former[-FORMER_SPANS_MAX:]))
        )

    def _spans(self) -> dict[str, int]:
        record = self._record
        return dict(record.former) | (
            {record.span: record.index} if record.span else {}
        )

    def close(self) -> None:
        """Stop writing, because the directory is about to be unlocked."""
        self._path = None

    def _save(self, record: _Record) -> None:
        is_new, self._record, path = record != self._record, record, self._path
        if is_new and path is not None:
            with suppress(OSError):
                partial = path.with_suffix(".tmp")
                partial.write_bytes(msgspec.json.encode(record))
                partial.replace(path)


def _mark(span: str, header: SegmentHeader) -> str:
    return msgspec.json.encode((span, header.end, header.last_request)).decode()
