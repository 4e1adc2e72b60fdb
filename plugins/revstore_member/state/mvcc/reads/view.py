"""Single-revision views of the store, for multi-step reads."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

from revstore import errors
from revstore.types import Event
from revstore_member.state.mvcc.history.skips import Skips
from revstore_member.state.mvcc.rows.records import decode_key, strip_values
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS, FramedPage, Layers, Page
from revstore_member.state.mvcc.writes.pace import Pace


class View:
    """One revision of the store, read page by page.

    If the read takes several steps, the revision must be protected from compaction
    (``Store.begin_range`` does that).
    """

    __slots__ = ("_at", "_layers", "_pace", "_revision", "page_rows")

    def __init__(
        self,
        layers: Layers,
        at: Callable[[], int | None],
        page_rows: int = PAGE_ROWS,
        revision: int = 0,
    ) -> None:
        """``at`` returns the revision to read, or None if it is still current.

        ``revision`` is 0 for the state inside a write transaction, which has none.
        """
        self._revision = revision
        self._pace = Pace(layers.pace)
        self._layers = layers
        self._at = at
        self.page_rows = page_rows

    def get(self, key: bytes) -> bytes | None:
        """Return a key's row. Raises: StorageError."""
        return self._layers.get(key, self._at())

    def page(
        self, lo: bytes, hi: bytes | None, limit: int = 0, keys_only: bool = False
    ) -> Page:
        """Return a page of at most ``limit`` rows; 0 means the default. See
        ``Layers.page``. Raises: StorageError."""
        rows = min(limit, self.page_rows) if limit else self.page_rows
        return self._layers.page(lo, hi, self._at(), rows, keys_only, self._pace)

    def maybe_frame_page(
        self, lo: bytes, hi: bytes | None, limit: int
    ) -> FramedPage | None:
        """See ``Layers.maybe_frame_page``. Raises: StorageError."""
        rows = min(limit, self.page_rows)
        return self._layers.maybe_frame_page(lo, hi, self._at(), rows, self._pace)

    def count_some(self, lo: bytes, hi: bytes | None) -> tuple[int, bytes | None]:
        """See ``Layers.count_some``. Raises: StorageError."""
        return self._layers.count_some(lo, hi, self._at(), self._pace)

    def note_page_end(self, last: bytes, hi: bytes | None, keys_after: int) -> None:
        """Remember how many keys below ``hi`` follow a page, for ``recall_count``."""
        if self._revision:
            self._layers.page_ends.add(self._revision, hi, last, keys_after)

    def recall_count(
        self, lo: bytes, hi: bytes | None, *, counts_gap: bool
    ) -> int | None:
        """Return the number of keys in [lo, hi), if a page has ended at ``lo``.

        With ``counts_gap``, it may have ended as many keys earlier as a step can count.

        Raises: StorageError.
        """
        found = self._layers.page_ends.find(self._revision, lo, hi)
        if found is None:
            return None
        last, keys_after = found
        if lo == last:
            return keys_after + 1
        after_last = last + b"\x00"
        if lo == after_last:
            return keys_after
        if not counts_gap:
            return None
        skipped, resume = self.count_some(after_last, lo)
        return keys_after - skipped if resume is None else None

    def at_revision(self, revision: int) -> View:
        """Return a view at an older revision."""
        return View(self._layers, lambda: revision, self.page_rows, revision)


class MidTxnView(View):
    """The state in the middle of a write transaction; stays valid after the commit."""

    __slots__ = ("_changes", "_keys", "_tombstones")

    def __init__(self, layers: Layers, revision: int, events: list[Event]) -> None:
        """``events`` are the changes that the transaction has made so far."""
        super().__init__(layers, lambda: revision - 1)
        self._changes = {e.key: None if e.deleted else e.kv for e in events}
        self._keys = sorted(self._changes)
        self._tombstones = [t for t in layers.tombstones if t.revision == revision]

    def get(self, key: bytes) -> bytes | None:
        rows, _ = self.page(key, key + b"\x00")
        return rows[0] if rows else None

    def page(
        self, lo: bytes, hi: bytes | None, limit: int = 0, keys_only: bool = False
    ) -> Page:
        rows, resume = super().page(lo, hi, limit)
        for tombstone in self._tombstones:
            rows = [row for row in rows if not tombstone.hides(row)]
        keys = self._keys
        end = resume or hi
        last = len(keys) if end is None else bisect_left(keys, end)
        if changed := keys[bisect_left(keys, lo) : last]:
            merged: dict[bytes, bytes | None] = {decode_key(row): row for row in rows}
            merged.update((key, self._changes[key]) for key in changed)
            rows = [row for _, row in sorted(merged.items()) if row is not None]
        if 0 < limit < len(rows):
            rows, resume = rows[:limit], decode_key(rows[limit])
        return strip_values(rows) if keys_only else rows, resume

    def maybe_frame_page(self, lo: bytes, hi: bytes | None, limit: int) -> None:
        return None  # The layers would leave out the transaction's changes.

    def count_some(self, lo: bytes, hi: bytes | None) -> tuple[int, bytes | None]:
        rows, resume = self.page(lo, hi)
        return len(rows), resume


class ReadTxn:
    """A read-only transaction: all its reads see the same state."""

    __slots__ = ("_compacted", "_skips", "head", "view")

    def __init__(self, view: View, head: int, compacted: int, skips: Skips) -> None:
        self.view = view
        self.head = head
        """The current revision at the start of the transaction."""
        self._compacted = compacted
        self._skips = skips

    def check_revision(self, revision: int) -> None:
        """See ``check_revision``. Raises: ApiError."""
        check_revision(revision, self.head, self._compacted)
        if revision and self._skips.end_of(revision):
            raise errors.COMPACTED.fresh()


def check_revision(revision: int, head: int, compacted: int) -> None:
    """Reject a revision that a range in a transaction cannot read.

    The bounds reflect the store's state before the transaction. A negative revision is
    valid only if it is not below the compact revision, which is -1 if the store has
    never been compacted.

    Raises:
        ApiError: COMPACTED or FUTURE_REV.
    """
    if revision == 0:
        return
    if revision > head:
        raise errors.FUTURE_REV.fresh()
    if revision < compacted:
        raise errors.COMPACTED.fresh()
