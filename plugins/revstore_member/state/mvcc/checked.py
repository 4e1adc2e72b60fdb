"""Adds checksums to any backend (docs/design/checksums.md).

Invariants:

1. Every batch carries the META row, whose ledger describes the rows after the batch.
   Only while the contents are being replaced is the ledger kept in memory instead.
2. Opening writes nothing.
3. ``lock`` is held during a write, so its holder sees the rows and the notifications of
   ``followers`` in step.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse
from operator import itemgetter
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace

from revstore.common import native
from revstore.common.gil import chunks, paced, pause_if_due
from revstore.common.steps import clear
from revstore.errors import CorruptionError
from revstore.interfaces.backend import (
    Backend,
    BackendStats,
    Durability,
    KeyspaceBatch,
    SortedRows,
    WriteBatch,
)
from revstore.interfaces.backend_tools import ColumnBatch, PutColumns
from revstore_member.state.mvcc.bulk.batches import find_checksums
from revstore_member.state.mvcc.checks.checked_view import (
    CheckedView,
    checked_view,
    handle_error,
)
from revstore_member.state.mvcc.checks.checksums import (
    EMPTY,
    FLUSH,
    Ledger,
    Tally,
    seal,
    size_of_values,
)
from revstore_member.state.mvcc.checks.key_filter import KeyFilter
from revstore_member.state.mvcc.rows.meta_row import (
    FORMAT,
    STATE_KEY,
    StoreState,
    decode_state,
    encode_state,
    read_ledger,
)
from revstore_member.state.mvcc.tables import CURRENT, META, PARKED, REPLACED
from revstore_member.state.mvcc.writes import parking
from revstore_member.state.observers import Observers

_REMOVE_ROWS = 2048
_FREE_INLINE_MAX = 30_000
_EVERYTHING: tuple[bytes, bytes | None] = (b"", None)
_get_key = itemgetter(0)

Previous = Mapping[str, Mapping[bytes, bytes | None]]
"""By keyspace and key, stored values that the writer already knows; None if absent."""


class Delta:
    """The rows that a batch adds to and removes from a keyspace's tally."""

    def __init__(self) -> None:
        self.cleared = False
        """True if all rows are removed first."""
        self.added_keys: list[bytes] = []
        self.added = array("I")
        """The checksums of ``added_keys``."""
        self.removed_keys: list[bytes] = []
        self.removed = array("I")
        self.value_bytes = 0
        """The growth of the values' size."""


class Follower(Protocol):
    """Tracks tallies across writes."""

    def on_write(self, keyspace: str, delta: Delta) -> None:
        """Called on the writer's thread after a batch, with ``lock`` held."""


def checked(backend: Backend) -> CheckedBackend:
    """Wrap an engine, unless it is already wrapped."""
    return backend if isinstance(backend, CheckedBackend) else CheckedBackend(backend)


class CheckedBackend(Backend):
    """An engine that holds a store. All methods may raise CorruptionError."""

    def __init__(self, engine: Backend) -> None:
        self.engine = engine
        self.capabilities = engine.capabilities
        self.damage: CorruptionError | None = None
        """The first damage that any reader or writer found."""
        self.damage_found: Observers[[CorruptionError]] = Observers()
        """Notified once, when ``damage`` is set, on the thread that found it."""
        self.lock = native.Lock()
        self.followers: list[Follower] = []
        self._damage_lock = native.Lock()
        self._audited: set[str] = set()
        self._key_filter = KeyFilter()
        self._unfinished: Ledger | None = None
        """The ledger while the contents are being replaced."""
        self._counted_bytes: dict[str, int] = {}
        """Stands in for the ledger's ``value_bytes`` until a batch has stored them."""

    def report(self, error: CorruptionError) -> None:
        """Record damage, and pass the first on."""
        with self._damage_lock:
            if self.damage is not None:
                return
            self.damage = error
        self.damage_found.notify(error)

    def snapshot(self) -> CheckedView:
        """See ``Backend.snapshot``. Also raises FormatError for other formats."""
        key_filter = self._key_filter  # It must be current when the view opens.
        try:
            view = self.engine.snapshot()
            try:
                sealed = not self.capabilities.checksums
                ledger = self._unfinished or read_ledger(view, sealed)
            except BaseException:
                view.close()
                raise
        except Exception as exc:
            handle_error(exc, self.report)
            raise
        if not ledger.value_bytes:
            ledger = replace(ledger, value_bytes=self._counted_bytes)
        known = key_filter if key_filter is self._key_filter else None
        return CheckedView(view, ledger, self.report, self._audited, known)

    def complete_ledger(self, on_batch: Callable[[], None]) -> None:
        """Count the values' size, if the ledger lacks it. That reads all values."""
        # Damage must not keep the member from starting; the scrub will report it.
        with self.lock, self.engine.snapshot() as view, suppress(CorruptionError):
            if not read_ledger(view).value_bytes:
                # Only a store's first start after an upgrade needs this module.
                from revstore_member.state.mvcc.checks.value_sizes import (
                    count_value_bytes,
                )

                self._counted_bytes = count_value_bytes(checked_view(view), on_batch)

    # ----- writing

    @property
    def replacing(self) -> bool:
        """True from ``begin_replace`` until a batch writes the META row."""
        return self._unfinished is not None

    def begin_replace(self, durability: Durability) -> None:
        """Delete the META row. The caller must then clear every other keyspace."""
        batch = WriteBatch()
        batch.delete_range(META, b"", None)
        with self.lock:
            self._unfinished = Ledger.of_empty_store(not self.capabilities.checksums)
            self.engine.write(batch, durability)

    def write(
        self,
        batch: WriteBatch,
        durability: Durability,
        previous: Previous | None = None,
        parked: Mapping[bytes, int] | None = None,
    ) -> None:
        """See ``Backend.write``. The only change allowed in META is a new state.

        Rows that are overwritten or deleted are read first, unless in ``previous``.
        With ``previous``, puts must be sorted and unique, no key may be both put and
        deleted, and there must be no range deletes.

        ``parked`` has keys that the batch deletes from CURRENT, each with a revision.
        Their rows become that revision's in REPLACED, without being copied.
        """
        with self.lock:
            with self.snapshot() as view:
                staged = _Staged(view)
                for name, changes in batch.keyspaces.items():
                    if name == META:
                        continue
                    if previous is None:
                        staged.add(name, staged.normalize(name, changes), {})
                    else:
                        staged.add(name, changes, previous.get(name, {}))
                try:
                    staged.release_parked()
                    staged.park(parked or {})
                except CorruptionError as exc:
                    self.report(exc)
                    raise
                meta = batch.keyspaces.get(META)
                if meta is not None and meta.puts:
                    staged.state = decode_state(meta.puts[-1][1])
                elif not self.replacing:
                    staged.keep_state()
            self._commit(staged, durability)

    def append(
        self,
        parts: Sequence[SortedRows],
        tallies: Mapping[str, Tally],
        value_bytes: Mapping[str, int],
        durability: Durability,
    ) -> None:
        """Write new rows that already have their stored form, while ``replacing``.

        ``tallies`` and ``value_bytes`` describe all rows after the write; see ``refill``.
        """
        with self.lock:
            assert self._unfinished is not None
            try:
                self.engine.write_sorted(parts, durability)
            except Exception as exc:
                handle_error(exc, self.report)
                raise
            self._key_filter = KeyFilter()  # It lacks the new keys.
            self._unfinished = ledger = replace(
                self._unfinished, tallies=dict(tallies), value_bytes=dict(value_bytes)
            )
            for follower in self.followers:
                for part in parts:
                    stored = part.pairs()
                    delta = Delta()
                    delta.added_keys += map(_get_key, stored)
                    delta.added.extend(ledger.stored_checksums(part.keyspace, stored))
                    follower.on_write(part.keyspace, delta)

    def _commit(self, staged: _Staged, durability: Durability) -> None:
        ledger = staged.ledger()
        if staged.state is not None:
            state = replace(staged.state, format=FORMAT, ledger=ledger)
            staged.batch.put(META, STATE_KEY, encode_state(state))
        keys, stored_keys = staged.deltas.get(CURRENT), ledger.tally(CURRENT).rows
        if ledger.sealed:
            for part in chunks(staged.created_or_deleted):
                self._key_filter.add(part, stored_keys)
        try:
            self.engine.write(staged.batch, durability)
        except Exception as exc:
            handle_error(exc, self.report)
            raise
        if (keys and keys.cleared) or self._key_filter.is_worn_out(stored_keys):
            self._key_filter = KeyFilter()
        self._unfinished = ledger if staged.state is None else None
        for follower in self.followers:
            for name, delta in staged.deltas.items():
                follower.on_write(name, delta)
        staged.free()

    # ----- unchanged

    def sync(self) -> None:
        """See ``Backend.sync``."""
        self.engine.sync()

    def stats(self) -> BackendStats:
        """See ``Backend.stats``."""
        try:
            return self.engine.stats()
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def batch_rows(self, keyspace: str) -> int:
        """See ``Backend.batch_rows``."""
        return self.engine.batch_rows(keyspace)

    def prepare_writes(self) -> None:
        """See ``Backend.prepare_writes``."""
        self.engine.prepare_writes()

    def set_quota(self, size_bytes: int) -> None:
        """See ``Backend.set_quota``."""
        self.engine.set_quota(size_bytes)

    def checkpoint(self, path: Path) -> None:
        """See ``Backend.checkpoint``."""
        self.engine.checkpoint(path)

    def compact(self) -> Generator[None, None, None]:
        """See ``Backend.compact``."""
        try:
            yield from self.engine.compact()
        except Exception as exc:
            handle_error(exc, self.report)
            raise

    def verify(self) -> list[str]:
        """See ``Backend.verify``."""
        return self.engine.verify()

    def close(self) -> None:
        """See ``Backend.close``."""
        self.engine.close()


class _Staged:
    """A batch for the engine, and its effect on the ledger."""

    def __init__(self, view: CheckedView) -> None:
        self._view = view
        self.batch = WriteBatch()
        self.deltas: dict[str, Delta] = {}
        self.created_or_deleted: list[bytes] = []
        """The keys of CURRENT that are not simply overwritten."""
        self.state: StoreState | None = None
        self._parked_rows = view.ledger.parked_rows

    def keep_state(self) -> None:
        row = self._view.get(META, STATE_KEY)
        self.state = StoreState() if row is None else decode_state(row)

    def ledger(self) -> Ledger:
        """Return the ledger after the batch."""
        old = self._view.ledger
        tallies = dict(old.tallies)
        value_bytes = dict(old.value_bytes)
        for name, delta in self.deltas.items():
            tally = EMPTY if delta.cleared else old.tally(name)
            tallies[name] = tally.plus(delta.added, delta.removed)
            if name in value_bytes:
                kept_bytes = 0 if delta.cleared else value_bytes[name]
                value_bytes[name] = kept_bytes + delta.value_bytes
        tallies = {name: t for name, t in sorted(tallies.items()) if t != EMPTY}
        return replace(
            old, tallies=tallies, value_bytes=value_bytes, parked_rows=self._parked_rows
        )

    def add(
        self, name: str, changes: KeyspaceBatch, known: Mapping[bytes, bytes | None]
    ) -> None:
        """Stage a keyspace's changes. Puts must be sorted, unique and not deleted."""
        puts = PutColumns.of(changes.read_puts())
        delta = self.deltas[name] = Delta()
        delta.cleared = _EVERYTHING in changes.delete_ranges
        if delta.cleared or not (puts or changes.deletes):
            created_or_deleted = puts.key_list
        else:
            created_or_deleted = self._remove_old(name, puts, changes.deletes, known)
        if name == CURRENT:
            self.created_or_deleted = created_or_deleted
        sealed = seal(name, puts, has_suffix=self._view.ledger.sealed)
        delta.added_keys += puts.key_list
        delta.added += sealed.checksums
        delta.value_bytes += sealed.value_bytes
        staged = self.batch.keyspaces[name] = ColumnBatch(sealed.rows)
        staged.deletes, staged.delete_ranges = changes.deletes, changes.delete_ranges

    def normalize(self, name: str, changes: KeyspaceBatch) -> KeyspaceBatch:
        """Return equivalent changes that ``add`` accepts."""
        normal, puts = KeyspaceBatch(), dict(paced(changes.read_puts()))
        deletes = list(changes.deletes)
        if _EVERYTHING in changes.delete_ranges:
            normal.delete_ranges = [_EVERYTHING]
        else:
            for lo, hi in changes.delete_ranges:
                for pairs in self._view.scan(name, lo, hi):
                    deletes += map(_get_key, pairs)
        normal.deletes = [key for key in deletes if key not in puts]
        normal.puts = sorted(puts.items())
        return normal

    def release_parked(self) -> None:
        """Adapt the staged changes to the rows that are already parked."""
        if self._view.parked is not None:
            keys = parking.release(self.batch, self._view.parked)
            self.batch.keyspace(PARKED).deletes = keys
            self._parked_rows -= len(keys)

    def park(self, revisions: Mapping[bytes, int]) -> None:
        """See ``CheckedBackend.write``. Call this last."""
        if not revisions:
            return
        delta = self.deltas.setdefault(REPLACED, Delta())
        end = self._stored_end(REPLACED)
        for rows, sums in parking.park(self.batch, self._view, revisions):
            row_keys = list(map(_get_key, rows))
            # A crash may have ended an attempt to copy them. Stubs replace those copies.
            self._remove(REPLACED, list(filter(end.__gt__, row_keys)), {})
            delta.added_keys += row_keys
            delta.added.extend(sums)
            delta.value_bytes += size_of_values(rows)
        self._parked_rows += len(revisions)

    def _remove_old(
        self,
        name: str,
        puts: PutColumns,
        deletes: list[bytes],
        known: Mapping[bytes, bytes | None],
    ) -> list[bytes]:
        """Remove the rows that changes replace; return the keys that come or go."""
        # History is appended, and keys after the last row need no lookup.
        end = self._end(name, puts.key_list, deletes)
        appended_from = bisect_left(puts.key_list, end)
        created_or_deleted = puts.key_list[appended_from:]
        for keys in chunks(puts.key_list, 0, appended_from, _REMOVE_ROWS):
            stored = self._remove(name, keys, known)
            if len(stored) < len(keys):
                created_or_deleted += filterfalse(set(stored).__contains__, keys)
        # Compaction may delete a row twice.
        for keys in chunks(list(dict.fromkeys(paced(deletes))), size=_REMOVE_ROWS):
            keys = list(filter(end.__gt__, keys))
            created_or_deleted += self._remove(name, keys, known)
        return created_or_deleted

    def _end(self, name: str, put_keys: list[bytes], deletes: list[bytes]) -> bytes:
        """Return a key from which on the changes meet no stored row."""
        if name == CURRENT and self._view.parked is not None:
            # The search for the last live row might pass over all parked ones.
            return max([*put_keys[-1:], *deletes]) + b"\0"
        return self._stored_end(name)

    def _stored_end(self, name: str) -> bytes:
        """Return a key that is greater than those of all stored rows."""
        for pairs in self._view.scan(name, b"", None, reverse=True, limit=1):
            return pairs[0][0] + b"\0"
        return b""

    def _remove(
        self, name: str, keys: Sequence[bytes], known: Mapping[bytes, bytes | None]
    ) -> list[bytes]:
        """Take the stored rows with these keys out of the tally; return their keys."""
        delta = self.deltas[name]
        found: list[bytes] = []
        if known:
            found, rows, keys = _split_known(keys, known)
            old = seal(name, PutColumns(found, rows), has_suffix=False)
            delta.removed += old.checksums
            delta.value_bytes -= old.value_bytes
        stored_keys, stored_checksums, size = find_checksums(self._view, name, keys)
        found = [*found, *stored_keys]
        delta.removed_keys += found
        delta.removed.extend(stored_checksums)
        delta.value_bytes -= size
        return found

    def free(self) -> None:
        """Free a large batch in chunks, because requests wait for the GIL."""
        # Columns belong to the caller. Parking and some engines turn them into lists.
        every = (part.read_puts() for part in self.batch.keyspaces.values())
        lists = [puts for puts in every if isinstance(puts, list)]
        if sum(map(len, lists)) > _FREE_INLINE_MAX:
            # Clear copies, since the engine may have kept the batch.
            lists = [list(paced(puts)) for puts in lists]
            del self.batch
            for _ in clear(*lists):
                pause_if_due()


def _split_known(
    keys: Sequence[bytes], known: Mapping[bytes, bytes | None]
) -> tuple[list[bytes], list[bytes], list[bytes]]:
    """Return the keys that are known to have a row, those rows, and the unknown keys.

    Kernel: ``flush_kernel.split_known`` (tests/system/kernels/compare_flush.py).
    """
    if FLUSH.code is not None:
        return FLUSH.code.split_known(keys, known)
    found: list[bytes] = []
    rows: list[bytes] = []
    unknown: list[bytes] = []
    for key in keys:
        if (row := known.get(key)) is not None:
            found.append(key)
            rows.append(row)
        elif key not in known:
            unknown.append(key)
    return found, rows, unknown
