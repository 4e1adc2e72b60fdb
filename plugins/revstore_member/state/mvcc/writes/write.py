"""Write transactions. All changes in a transaction share one main revision.

Invariants:

1. Changes are written directly to the active overlay, so the transaction's own reads
   see them. ``commit`` advances the store's revision, and ``abort`` undoes all changes.
2. A key has at most one change per main revision; CHANGES and REPLACED rely on it.
   Validation rejects requests that break this rule. etcd's validation misses a deletion
   combined with a put, so etcd members can log such requests. In that case the last
   change wins, and ``SUPERSEDED`` keeps the others for watchers, hashes and backups.
3. The put path is one long function for speed. A new row reuses the encoded key and
   create_revision of the old one.

With kernels, a small write gets here only if ``apply_kernel`` does not apply it.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.common.steps import Steps
from revstore.errors import CorruptionError
from revstore.proto.tags import KV_CREATE, KV_MOD, KV_VERSION
from revstore.proto.varint import varint
from revstore.types import Event
from revstore_member.state.mvcc.head import Head
from revstore_member.state.mvcc.history.history import BLOCK_ROWS, PAGE_BYTES
from revstore_member.state.mvcc.reads.query import Bounds, bounds
from revstore_member.state.mvcc.reads.ranges import RowCallback
from revstore_member.state.mvcc.reads.view import MidTxnView, View, check_revision
from revstore_member.state.mvcc.rows.changes import INDEX_EVERY
from revstore_member.state.mvcc.rows.records import (
    FIELDS,
    HEADS,
    KEY_HEAD,
    MOD_GROUP,
    VALUE_HEAD,
    VERSION_GROUP,
    decode_mod_revision,
    encode_kv,
    fields_at,
    key_tag,
    lease_at,
    lease_field,
    next_version,
    split_row,
    value_tag,
)
from revstore_member.state.mvcc.tables import (
    LEASE_KEY,
    SUPERSEDED,
    lease_key_prefix,
    log_key,
)
from revstore_member.state.mvcc.writes.layers import MISSING, PAGE_ROWS
from revstore_member.state.mvcc.writes.tombstones import Pages, RangeTombstone

INDEX_MASK = INDEX_EVERY - 1
_NO_REVISION = varint(0)
_FIRST_VERSION = KV_VERSION + varint(1)

PREV_BYTES_MAX = 1 << 20
"""Maximum size of replaced rows that a transaction's deletions keep in events."""
_TOMBSTONES_MAX = 16
"""Maximum number of range tombstones per flush, because each of them delays it."""
_FROZEN_EVENTS_MAX = 20_000
"""Maximum total number of changes copied by a transaction's frozen views."""


class WriteTxn:
    """A transaction from ``Store.begin``, finished by ``commit`` or ``abort``."""

    __slots__ = (
        "_compact_revision",
        "_frozen_events",
        "_has_deletes",
        "_head",
        "_kept_bytes",
        "_last_pause",
        "_layers",
        "_lease_keys",
        "_start",
        "_sub_base",
        "_superseded",
        "changed",
        "main",
        "revision",
    )

    def __init__(
        self, head: Head, revision: int, compact_revision: int, start: int | None = None
    ) -> None:
        """``start`` is the position of the transaction's first event, if it has any."""
        self._head = head
        self._layers = layers = head.layers
        self._compact_revision = compact_revision
        self.revision = revision
        """Main revision of the transaction if it changes anything."""
        self.changed = False
        self._start = len(layers.active.events) if start is None else start
        self._sub_base = self._start
        """An event's position minus its sub revision; shifts when one is superseded."""
        self._superseded: dict[bytes, bytes | None] = {}
        self.main = varint(revision)
        """The same revision, encoded."""
        self._has_deletes = False
        self._kept_bytes = 0
        """Size of the deleted rows in the transaction's events."""
        self._lease_keys: dict[bytes, bytes | None] = {}
        """Pending LEASE_KEY changes, which stay private until ``commit``."""
        self._last_pause = self._start
        self._frozen_events = 0

    def pause_due(self) -> bool:
        """Return True every ``PAGE_ROWS`` changes, when the caller should yield."""
        changes = len(self._layers.active.events)
        if changes - self._last_pause < PAGE_ROWS:
            return False
        self._last_pause = changes
        return True

    def get(self, key: bytes) -> bytes | None:
        """Return a key's live row, including the transaction's own changes."""
        return self._layers.get(key)

    def has_lease(self, lease: int) -> bool:
        """Return whether a lease exists. Raises: StorageError."""
        known = self._layers.active.leases
        if lease not in known and self._head.system.lease_exists(lease):
            known.add(lease)
        return lease in known

    @property
    def view(self) -> View:
        """A view of the store that includes the transaction's own changes."""
        return View(self._layers, lambda: None)

    def maybe_freeze(self) -> View | None:
        """Return an immutable copy of ``view``, or None if it would be too large."""
        events = self._layers.active.events
        self._frozen_events += 1 + len(events) - self._start
        if self._frozen_events > _FROZEN_EVENTS_MAX:
            return None
        return MidTxnView(self._layers, self.revision, events[self._start :])

    @property
    def head(self) -> int:
        """The store's revision, or the transaction's once it has made a change."""
        return self.revision if self.changed else self.revision - 1

    def check_revision(self, revision: int) -> None:
        """See ``revstore_member.state.mvcc.reads.view.check_revision``. Raises: ApiError.

        A skipped revision passes, as in etcd, so it must be refused before it is logged.
        """
        check_revision(revision, self._head.revision, self._compact_revision)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> bytes | None:
        """Put a key; return its previous row.

        Kernel: ``apply_kernel.Writes.put`` (tests/system/kernels/compare_writes.py).

        Raises:
            ApiError: DUPLICATE_KEY if the transaction has already put this key; it must
                be aborted.
            StorageError: the backend failed.
        """
        layers = self._layers
        if layers.tombstones:
            layers.remove_hidden(key)
        overlay = layers.active
        main = self.main
        records = overlay.records
        events = overlay.events
        prev = records.get(key, MISSING)
        if prev is MISSING:
            if (prev := overlay.fetched.get(key, MISSING)) is MISSING:
                prev = layers.stored(key)
            if prev is None:
                # Counts rely on knowing that no lower layer has this key.
                overlay.fresh.add(key)
        value_bytes = len(value)
        value_head = (
            VALUE_HEAD[value_bytes] if value_bytes < HEADS else value_tag(value_bytes)
        )
        key_bytes = len(key)
        tail = lease_field(lease) if lease else b""
        if prev is None:
            # Only etcd-logged requests put a key after deleting it (invariant 2).
            if self._has_deletes and self._recreate(key, value, lease):
                return None
            head = KEY_HEAD[key_bytes] if key_bytes < HEADS else key_tag(key_bytes)
            fields = KV_CREATE + main + KV_MOD + main + _FIRST_VERSION
            row = b"".join((head, key, fields, value_head, value, tail))
            pred = _NO_REVISION
            old_lease = 0
        else:
            # The flush will copy the old row to REPLACED.
            overlay.moved += len(prev)
            # A short key's tag and length take two bytes.
            key_end = key_bytes + 2 if 0 < key_bytes < 128 else fields_at(prev)
            match = FIELDS(prev, key_end)
            if match is None:
                raise CorruptionError(f"the current row for key {key!r} is corrupt")
            pred = match[MOD_GROUP]
            # The transaction itself wrote the current row.
            if pred == main:
                raise errors.DUPLICATE_KEY.fresh()
            version = next_version(match[VERSION_GROUP])
            # VERSIONS bounds the search for an old row; see ``INDEX_EVERY``. A varint's
            # first byte holds its low-order bits.
            if not version[0] & INDEX_MASK:
                overlay.indexed.append(len(events))
            head = prev[: match.start(MOD_GROUP)]
            row = b"".join((head, main, KV_VERSION, version, value_head, value, tail))
            old_lease = lease_at(prev, match.end())
        if lease != old_lease:
            self._move_lease(key, old_lease, lease)
        records[key] = row
        sub = len(events) - self._sub_base
        events.append(Event(self.revision, sub, key, row, False, prev))
        overlay.preds.append(pred)
        overlay.size += len(row)
        self.changed = True
        return prev

    def put_placeholder(self) -> None:
        """Give the revision a row, without which a backup in etcd's format would lose it.

        The row has the empty key, which no client can read, and equals the one that
        ``log_loader`` makes of etcd's empty row.

        Raises: StorageError.
        """
        overlay = self._layers.active
        prev = self._layers.get(b"")
        if prev is None:
            overlay.fresh.add(b"")
        row = encode_kv(b"", self.revision, self.revision, 1, b"", 0)
        overlay.records[b""] = row
        overlay.events.append(Event(self.revision, 0, b"", row, False, prev))
        overlay.preds.append(varint(decode_mod_revision(prev, b"") if prev else 0))
        overlay.size += len(row)
        self.changed = True

    def _recreate(self, key: bytes, value: bytes, lease: int) -> bool:
        """Recreate a key if this transaction deleted it; otherwise return False."""
        overlay = self._layers.active
        event = overlay.at(key, self.revision)
        if event is None or event.revision != self.revision:
            return False
        prev, pred = self._supersede(key)
        row = encode_kv(key, self.revision, self.revision, 1, value, lease)
        overlay.records[key] = row
        self._move_lease(key, 0, lease)
        sub = len(overlay.events) - self._sub_base
        overlay.events.append(Event(self.revision, sub, key, row, False, prev))
        overlay.preds.append(pred)
        overlay.size += len(row)
        return True

    def _supersede(self, key: bytes) -> tuple[bytes | None, bytes]:
        """Remove this transaction's change to a key that it is about to change again.

        Returns the pre-transaction row and its ``preds`` entry (invariant 2).
        """
        layers = self._layers
        event, pred = layers.active.pop_change(key, self.revision)
        row_key = log_key(event.revision, event.sub, event.deleted)
        self._superseded[row_key] = event.kv
        self._sub_base -= 1
        return layers.get(key, self.revision - 1), pred

    def _move_lease(self, key: bytes, old: int, new: int) -> None:
        rows = self._lease_keys
        if old:
            rows[lease_key_prefix(old) + key] = None
        if new:
            rows[lease_key_prefix(new) + key] = b""

    def delete_key(self, key: bytes) -> bytes | None:
        """Delete a key; return its row. Raises: StorageError.

        Kernel: ``apply_kernel.Writes.delete`` (tests/system/kernels/compare_writes.py).
        """
        row = self._layers.get(key)
        if row is not None:
            self._delete_rows([row])
        return row

    def delete(self, key: bytes, end: bytes, emit: RowCallback | None) -> Steps[int]:
        """Incrementally delete the live keys in a range; return the count.

        ``emit`` receives the deleted rows in key order.

        Raises: StorageError.
        """
        span = bounds(key, end)
        if span is None:
            return 0
        resume: bytes | None = span[0]
        count = 0
        while resume is not None:
            # All keys deleted so far sort before ``resume``.
            rows, resume = self._layers.page(resume, span[1], None)
            self._delete_rows(rows)
            if emit is not None:
                emit(rows)
            count += len(rows)
            if resume is not None:
                yield
        return count

    def maybe_add_tombstone(self, key: bytes, end: bytes) -> View | None:
        """Delete a large range with a range tombstone; return the pre-delete view.

        Returns None and changes nothing if the caller must use ``delete``. The
        transaction must not put keys in the range. Raises: StorageError.
        """
        layers = self._layers
        before = self.revision - 1
        span = bounds(key, end)
        if span is None or not self._can_use_tombstone():
            return None
        lo, hi = span
        rows, resume = layers.page(lo, hi, None, PAGE_ROWS)
        # Without a live row, we cannot tell whether the deletion creates a revision.
        if not rows or resume is None:
            return None

        def pages(position: bytes | None) -> Pages:
            while position is not None:
                rows, position = layers.page(position, hi, before, PAGE_ROWS)
                yield rows

        view = self.maybe_freeze()
        if view is not None:
            self._hide(span, 0, pages(lo))
        return view

    def delete_lease_keys(
        self, lease: int, read_keys: Callable[[int, RowCallback], Steps[None]]
    ) -> Steps[None]:
        """Delete a revoked lease's keys. This must be the transaction's only change.

        ``read_keys`` is ``Store.read_lease_keys``, which protects them from compaction.
        """
        layers = self._layers
        before = self.revision - 1
        pace = layers.pace
        layers.active.leases.discard(lease)
        keys: list[bytes] = []
        read_steps = read_keys(lease, keys.extend)

        def pages() -> Pages:
            for _ in read_steps:
                yield []
            keys.sort()
            rows: list[bytes] = []
            size = 0
            pace.begin_step()
            for count, key in enumerate(keys, 1):
                if row := layers.get(key, before):
                    rows.append(row)
                    size += len(row)
                if not count % BLOCK_ROWS or size >= PAGE_BYTES or not pace.has_time():
                    yield rows
                    rows = []
                    size = 0
                    pace.begin_step()
            yield rows

        for _ in read_steps:
            if len(keys) >= PAGE_ROWS and self._can_use_tombstone():
                self._hide((b"", None), lease, pages())
                return
        pace.begin_step()
        for key in sorted(keys):
            self.delete_key(key)
            if self.pause_due() or not pace.has_time():
                yield
                pace.begin_step()

    def _can_use_tombstone(self) -> bool:
        has_room = self._layers.active.tombstones_added < _TOMBSTONES_MAX
        return has_room and self._head.uses_range_tombstones

    def _hide(self, span: Bounds, lease: int, pages: Pages) -> None:
        tombstone = RangeTombstone(
            self._layers.active, self.revision, span, lease, pages
        )
        self._layers.tombstones.append(tombstone)
        self._layers.active.tombstones_added += 1
        self.changed = True

    def _delete_rows(self, rows: list[bytes]) -> None:
        if not rows:
            return
        overlay = self._layers.active
        records = overlay.records
        events = overlay.events
        preds = overlay.preds
        revision = self.revision
        main = self.main
        for row in rows:
            key, tombstone, pred, lease = split_row(row)
            prev: bytes | None = row
            superseded = pred == main
            if superseded:
                prev, pred = self._supersede(key)
            if lease:
                self._move_lease(key, lease, 0)
            records[key] = None
            if self._kept_bytes + len(row) <= PREV_BYTES_MAX or superseded:
                self._kept_bytes += len(row)
                overlay.moved += len(row)
            else:
                prev = None
                overlay.omitted += len(row)
                overlay.without_prev.append(len(events))
                overlay.without_prev_size += len(tombstone)
            sub = len(events) - self._sub_base
            events.append(Event(revision, sub, key, tombstone, True, prev))
            preds.append(pred)
            overlay.size += len(tombstone)
        self._has_deletes = True
        self.changed = True

    def commit(self) -> int:
        """Publish the changes as the newest revision; return the current revision.

        Kernel: ``apply_kernel.Writes.commit`` (tests/system/kernels/compare_writes.py).
        """
        head = self._head
        if self.changed:
            head.revision = self.revision
            overlay = self._layers.active
            overlay.dirty = True
            if self._lease_keys:
                overlay.system.setdefault(LEASE_KEY, {}).update(self._lease_keys)
            if self._superseded:
                overlay.system.setdefault(SUPERSEDED, {}).update(self._superseded)
                head.superseded = True
        return head.revision

    def abort(self) -> None:
        """Roll back all changes made since ``begin``.

        Raises:
            StorageError: the backend failed.
        """
        layers = self._layers
        overlay = layers.active
        undone = overlay.events[self._start :]
        overlay.truncate(self._start)
        while layers.tombstones and layers.tombstones[-1].revision == self.revision:
            layers.tombstones.pop()
        for event in undone:
            overlay.records[event.key] = layers.get(event.key, self._head.revision)
        self.changed = False
        self._lease_keys = {}
