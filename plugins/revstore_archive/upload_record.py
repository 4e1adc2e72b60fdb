"""A member's record of what it has archived, in a file next to its data.

The leader uploads its Raft entries in numbered objects, the *segments*, to a folder
called a *span*. Before it appends to a span, it must know that the last segment has its
own entries, and not those of a store that runs on a copy of its disk. Normally it
compares that segment with the entries in its memory (``log_matching.py``). But:

1. The member uploads up to entry 100, and then the bucket goes down.
2. The outage is so long that entry 100 is dropped from memory.
3. The bucket is back, and there is nothing left to compare.

This record then says that the span is ours up to entry 100. A copy of the disk has the
record too, but only for uploads from before the copy, whose entries it shares.

If an update of the file is lost, the member fails to recognize a segment of its own,
and at worst starts its backup again in a new folder. So the file is not synced, and
errors are ignored. The exception is ``UploadRecord.was_outvoted``.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from revstore.interfaces.plugin_tools import sync_directory, sync_file
from revstore_archive.headers import Origin, SegmentHeader

FILE = "archive.json"
ATTEMPTS_MAX = 64
"""Limits the size of the file during a long outage."""
FORMER_SPANS_MAX = 8


class _FormerSpan(NamedTuple):
    """The last values of ``_Record.span`` and ``_Record.index`` for an earlier span."""

    span: str
    last_index: int


class _Record(msgspec.Struct, frozen=True):
    """The file's JSON."""

    span: str = ""
    """The span that this member has last written to, as ``TIMELINE/SPAN``."""
    index: int = 0
    """Up to this entry, ``span`` is this member's history."""
    attempts: tuple[str, ...] = ()
    """Fingerprints of the segments that the member has tried to upload since. One may
    be in the archive although its upload failed, if only the response was lost.
    """
    former: tuple[_FormerSpan, ...] = ()
    """The spans that it wrote to before ``span``, oldest first.

    If the archive's volume is not mounted, the member finds an empty directory, and
    starts a new span there. Once the volume is mounted, it must still recognize the
    span that it wrote to before.
    """
    restored_from: Origin | None = None
    """The archived state that this store was restored from, for its first upload.

    Only older files have it. A restore now puts it into the store's data instead, as
    ``Restore.note``.
    """
    was_outvoted: bool = False
    """See ``UploadRecord.was_outvoted``."""


class UploadRecord:
    """Use it from one thread at a time. Without a directory, it is only in memory."""

    def __init__(self, directory: Path | None) -> None:
        self._path = directory and directory / FILE
        self._record = _Record()
        with suppress(OSError, msgspec.DecodeError):
            if self._path is not None:
                self._record = msgspec.json.decode(
                    self._path.read_bytes(), type=_Record
                )
        self._saved = self._record
        """The record in the file. It differs from ``_record`` after a failed write."""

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

        Members A, B and C apply the same entries, but a comparison of hashes shows that
        C's data differs. The operator keeps C's, with ``--force-new-cluster``. If C
        went on with the span, a restore would replay it to A's and B's data. So C must
        start a new span, with a full backup of its own.

        This flag must survive C's restart. So while it is set, the file is synced, and
        a failed write is repeated.
        """
        return self._record.was_outvoted

    def covers(self, span: str, index: int) -> bool:
        """Return whether a span is known to be this member's history up to an entry."""
        confirmed = self._confirmed_indexes()
        return span in confirmed and index <= confirmed[span]

    def has(self, span: str, header: SegmentHeader) -> bool:
        """Return whether a segment is known to be part of this member's history."""
        is_attempt = _fingerprint(span, header) in self._record.attempts
        return is_attempt or self.covers(span, header.end.index)

    def set_outvoted(self) -> None:
        """Call it repeatedly while the member is outvoted, to retry a failed write."""
        self._save(replace(self._record, was_outvoted=True))

    def add_attempt(self, span: str, header: SegmentHeader) -> None:
        """Record a segment before it is uploaded."""
        # If the list is full, replace its last item. The upload whose response was lost
        # is probably the one with which the outage began, so the oldest must stay.
        kept = self._record.attempts[: ATTEMPTS_MAX - 1]
        self._save(replace(self._record, attempts=(*kept, _fingerprint(span, header))))

    def confirm(self, span: str, header: SegmentHeader) -> None:
        """Record a segment that is in the archive, and part of this member's history."""
        former = [
            _FormerSpan(name, index)
            for name, index in self._confirmed_indexes().items()
            if name != span
        ]
        record = _Record(
            span=span,
            index=header.end.index,
            former=tuple(former[-FORMER_SPANS_MAX:]),
            # The span's end is known now, so the attempts no longer matter.
            attempts=(),
            # Each segment's header has this from now on.
            restored_from=None,
            # After being outvoted, a member continues no span (``log_matching.py``). So
            # if the flag was set, ``span`` is new, and begins with this member's data.
            was_outvoted=False,
        )
        self._save(record)

    def _confirmed_indexes(self) -> dict[str, int]:
        """Return the last confirmed index of each span, oldest span first."""
        record = self._record
        spans = {former.span: former.last_index for former in record.former}
        if record.span:
            spans[record.span] = record.index
        return spans

    def close(self) -> None:
        """Stop writing, because the directory is about to be unlocked."""
        self._path = None

    def _save(self, record: _Record) -> None:
        self._record = record
        if record != self._saved and (path := self._path) is not None:
            with suppress(OSError):
                _write(path, msgspec.json.encode(record), sync=record.was_outvoted)
                self._saved = record


def _write(path: Path, data: bytes, *, sync: bool) -> None:
    """Replace a file atomically. Raises: OSError."""
    partial = path.with_suffix(".tmp")
    with partial.open("wb") as file:
        file.write(data)
        if sync:
            file.flush()
            sync_file(file.fileno())
    partial.replace(path)
    if sync:
        sync_directory(path.parent)


def _fingerprint(span: str, header: SegmentHeader) -> str:
    """Identify a segment.

    A copy of the store can reach the same index and term with other writes. The unique
    ID of the last request tells its segment from ours.
    """
    return msgspec.json.encode((span, header.end, header.last_request)).decode()
