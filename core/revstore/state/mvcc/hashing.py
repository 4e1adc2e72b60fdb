"""An etcd-compatible HashKV.

The checksum is a CRC-32C of ``key`` (the name of etcd's bucket), followed by the row
key and row of every change that meets these conditions, in log order:

- revision <= R (the requested revision), and
- revision > C (the compact revision), or the newest change of its key up to R and not a
  deletion. A deletion at C itself is never included.

Invariants:

1. Memory is bounded, because the log records the revision at which each row was
   replaced.
2. If no key is live at R, etcd does not apply the "newest change" rule: all changes
   that survived compaction are included. This module does the same (``_bound``).
3. A job reads the log in pages, and the store may change between them. The rows that it
   needs are protected by a pin at C.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import google_crc32c
import msgspec

from revstore.state.mvcc.changes import ChangeReader, Position
from revstore.state.mvcc.changes_reader import LogPage, read_page
from revstore.state.mvcc.layers import Layers
from revstore.state.mvcc.tables import log_key
from revstore.types import Event

_BUCKET = b"key"


class HashResult(msgspec.Struct, frozen=True):
    hash: int
    compact_revision: int
    hash_revision: int


class HashJob:
    """Computes HashKV incrementally."""

    def __init__(
        self,
        layers: Layers,
        compact_revision: int,
        revision: int,
        release: Callable[[], None],
        *,
        compacting: bool = False,
    ) -> None:
        self._layers = layers
        self._compact = compact_revision
        self._revision = revision
        self._release: Callable[[], None] | None = release
        self._compacting = compacting
        self._search_from = b""
        self._reader = ChangeReader()
        self._crc = google_crc32c.extend(0, _BUCKET)
        self._position: Position | None = (0, 0)
        self._bound: int | None = None if compact_revision > 0 else revision
        """Rows at or below the compact revision are hashed only if they are still live
        at this revision."""
        self._result: HashResult | None = None

    @classmethod
    def ready(cls, layers: Layers, result: HashResult) -> HashJob:
        """Create a completed job."""
        job = cls(layers, 0, 0, lambda: None)
        job._result = result
        return job

    @property
    def result(self) -> HashResult:
        """The result; only valid after ``step`` has returned True."""
        assert self._result is not None
        return self._result

    def step(self, rows: int) -> bool:
        """Process up to ``rows`` changes; return True once the result is ready.

        Raises:
            StorageError: the backend failed.
        """
        if self._result is not None:
            return True
        if self._layers.has_tombstones(self._revision):
            return False  # Wait until the history is complete.
        if self._bound is None:
            if (any_kept := self._any_kept(rows)) is None:
                return False
            self._bound = self._revision if any_kept else self._compact
        if self._position is not None:
            self._position = self._feed(self._position, rows)
        if self._position is not None:
            return False
        self._result = HashResult(self._crc, self._compact, self._revision)
        self.close()
        return True

    def close(self) -> None:
        """Release the pin."""
        if self._release is not None:
            self._release()
            self._release = None

    def _any_kept(self, rows: int) -> bool | None:
        """Return whether etcd would keep any revision, or None to continue later.

        Finding the first live key may mean skipping many deleted ones.
        """
        live, resume = self._layers.page(self._search_from, None, self._revision, rows)
        if live:
            return True
        if resume is not None:
            self._search_from = resume
            return None
        if not self._compacting:
            return False
        # While compacting, etcd also keeps deletions at the compacted revision.
        page = read_page(
            self._layers, ChangeReader(), (self._revision, 0), self._revision, 1000
        )
        return any(event.deleted for event in page.events)

    def _feed(self, start: Position, rows: int) -> Position | None:
        page = read_page(self._layers, self._reader, start, self._revision, rows)
        self._crc = google_crc32c.extend(self._crc, b"".join(self._hash_inputs(page)))
        return page.resume

    def _hash_inputs(self, page: LogPage) -> Iterator[bytes]:
        """Yield the row key and row for each change included in the hash."""
        compact = self._compact
        for event, end in zip(page.events, page.ends, strict=True):
            if event.revision > compact or self._keeps(event, end):
                yield log_key(event.revision, event.sub, event.deleted)
                yield event.kv

    def _keeps(self, event: Event, end: int) -> bool:
        """Return whether to hash a change at or below the compact revision."""
        if event.deleted:
            return False
        assert self._bound is not None
        if end:
            return end > self._bound
        return not self._layers.changed_between(event.key, event.revision, self._bound)
