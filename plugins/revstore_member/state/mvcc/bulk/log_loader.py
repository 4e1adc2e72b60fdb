"""Builds a store from the rows of etcd's ``key`` bucket (docs/design/backups.md).

The rows arrive by revision, and are sorted by user key. Each key's changes are then
adjacent, so one pass derives the rows of all keyspaces without a lookup. The result
equals what flushes would have written for the same changes.

A *sort key* is a change's user key, then its position. So that no user key is a prefix
of another, it is split into padded groups, each followed by its length.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, pairwise
from pathlib import Path
from struct import Struct

from google.protobuf.message import DecodeError
from msgspec.structs import replace

from revstore.common.closing import Closing
from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability, Pair
from revstore.proto.varint import varint
from revstore_member.layers.backend import layer_of
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch
from revstore_member.state.mvcc.bulk.refill import LOAD, Refill
from revstore_member.state.mvcc.reads.sorter import Sorter
from revstore_member.state.mvcc.rows import changes, records
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.tables import (
    CHANGES,
    CURRENT,
    LEASE_KEY,
    REPLACED,
    SUPERSEDED,
    VERSIONS,
)

_POSITION = Struct(">QQ?")
"""The end of a sort key: main revision, sub revision, and whether it is a deletion."""
_AFTER_MAIN_BYTES = 9
_GROUP = Struct("16sB")
_GROUP_BYTES = _GROUP.size - 1
_LOG_KEY_SIZES = (17, 18)
_SORTED_BY_USER_KEY = (CURRENT, VERSIONS)
_SORTED_OTHERWISE = (CHANGES, REPLACED, LEASE_KEY, SUPERSEDED)

Derived = tuple[dict[str, RowBatch], bytes | None]


class LogLoader(Closing):
    """Replaces a backend's contents; it can then be opened as a ``Store``.

    Its methods raise CorruptionError for rows that are malformed or out of order, and
    StorageError if the disk or the backend fails.
    """

    def __init__(
        self,
        backend: Backend,
        scratch: Path,
        progress: Callable[[int], None] = lambda size: None,
    ) -> None:
        """``scratch`` is a directory with room for the rows, best on the backend's disk.

        The calls of ``progress`` add up to the size of the rows.
        """
        self._refill = Refill(backend)
        self._progress = progress
        layers = layer_of(self._refill.backend.engine)
        self._by_user_key = Sorter(scratch, layers)
        self._sorters = {name: Sorter(scratch, layers) for name in _SORTED_OTHERWISE}
        self._last_row_key = b""
        self._unreported_bytes = 0

    @property
    def revision(self) -> int:
        """Main revision of the last row, or 0 if there is none."""
        return int.from_bytes(self._last_row_key[:8], "big")

    def add(self, rows: RowBatch) -> None:
        """Add the next rows, oldest first."""
        if rows:
            keys = sort_keys(rows, self._last_row_key)
            self._by_user_key.add(RowBatch(keys, rows.values))
            self._last_row_key = rows.keys[-1]
            self._unreported_bytes += rows.size_bytes
            self._report(rows.size_bytes // 2)

    def finish(self, state: StoreState) -> None:
        """Write the rows and ``state``, with the rows' revision. Nothing is synced."""
        finish(self._refill.clear())
        for keyspace, rows in self._keyspace_rows():
            self._refill.add(keyspace, rows)
            self._report(len(rows.values.data) // 2)
        revision = max(self.revision, state.compact_revision, 1)
        self._refill.finish(replace(state, revision=revision), Durability.ORDERED)
        self._report(self._unreported_bytes)

    def close(self) -> None:
        """Delete the temporary files."""
        for sorter in (self._by_user_key, *self._sorters.values()):
            sorter.close()

    def _report(self, size: int) -> None:
        size = min(size, self._unreported_bytes)
        self._unreported_bytes -= size
        self._progress(size)

    def _keyspace_rows(self) -> Iterator[tuple[str, RowBatch]]:
        """Yield the rows of all keyspaces, each keyspace's in order."""
        live = None
        end = RowBatch.of([(b"", b"")])
        for rows, following in pairwise(chain(self._by_user_key.batches(), [end])):
            derived, live = _derive(rows, live, following.keys[0])
            for keyspace in _SORTED_BY_USER_KEY:
                yield keyspace, derived[keyspace]
            for keyspace, sorter in self._sorters.items():
                sorter.add(derived[keyspace])
        for keyspace, sorter in self._sorters.items():
            for rows in sorter.batches():
                yield keyspace, rows


def sort_keys(rows: RowBatch, last: bytes) -> Column:
    """Return the sort keys of log rows, which must follow the row key ``last``.

    Kernel: ``load_kernel.sort_keys`` (tests/system/kernels/compare_load.py).

    Raises: CorruptionError.
    """
    if LOAD.code is not None:
        column = LOAD.code.sort_keys(rows, last)
        if not isinstance(column, str):
            return column
        LOAD.decline(column)
    keys = []
    for row_key, row in rows.pairs():
        if row_key <= last or len(row_key) not in _LOG_KEY_SIZES:
            raise CorruptionError(
                f"unexpected log row {row_key.hex()} after {last.hex()}"
            )
        last = row_key
        main, sub, deleted = tables.split_log_key(row_key)
        try:
            key = records.decode_key(row)
        except IndexError as exc:
            raise _malformed(main) from exc
        keys.append(_in_groups(key) + _POSITION.pack(main, sub, deleted))
    return Column.of(keys)


def _in_groups(key: bytes) -> bytes:
    starts = range(0, len(key) + 1, _GROUP_BYTES)  # The last group is never full.
    groups = [key[start : start + _GROUP_BYTES] for start in starts]
    return b"".join(map(_GROUP.pack, groups, map(len, groups)))


def is_same_user_key(sort_key: bytes, other: bytes) -> bool:
    """Return whether two sort keys belong to changes of one key."""
    return sort_key[: -_POSITION.size] == other[: -_POSITION.size]


def is_well_formed(row: bytes, main: int, deleted: bool) -> bool:
    """Return whether a log row can be loaded. The kernel declines all that cannot."""
    if not row:
        return True  # See ``_Deriver.add``.
    try:
        key_end = records.fields_at(row)
        kv = records.decode_kv(row)
    except (DecodeError, IndexError):
        return False
    if deleted:
        return 0 < key_end <= len(row)
    # The history is searched by the revisions in its rows.
    return kv.mod_revision == main and records.FIELDS(row, key_end) is not None


def _derive(rows: RowBatch, live: bytes | None, following: bytes) -> Derived:
    """Return each keyspace's rows for sorted changes, and the next batch's ``live``.

    ``live`` is the row that the first change replaces, and ``following`` the sort key
    after the last, if any.

    Kernel: ``load_kernel.derive`` (tests/system/kernels/compare_load.py).
    """
    if LOAD.code is not None:
        derived = LOAD.code.derive(rows, live, following)
        if not isinstance(derived, str):
            return derived
        LOAD.decline(derived)
    deriver = _Deriver(live)
    for (sort_key, row), (next_key, _) in pairwise([*rows.pairs(), (following, b"")]):
        try:
            deriver.add(sort_key, row, next_key)
        except (IndexError, OverflowError) as exc:
            raise _malformed(_POSITION.unpack(sort_key[-_POSITION.size :])[0]) from exc
    batches = {name: RowBatch.of(pairs) for name, pairs in deriver.rows.items()}
    return batches, deriver.live


def _malformed(main: int) -> CorruptionError:
    return CorruptionError(f"a row of revision {main} is malformed")


class _Deriver:
    def __init__(self, live: bytes | None) -> None:
        self.live = live
        self.rows: dict[str, list[Pair]] = {
            name: [] for name in (*_SORTED_BY_USER_KEY, *_SORTED_OTHERWISE)
        }

    def add(self, sort_key: bytes, row: bytes, next_key: bytes) -> None:
        """Kernel: ``load_kernel.add_row`` (tests/system/kernels/compare_load.py)."""
        main, sub, deleted = _POSITION.unpack(sort_key[-_POSITION.size :])
        if not is_well_formed(row, main, deleted):
            raise _malformed(main)
        # etcd writes an empty row when a restore bumps the revision. We store it under
        # the empty key, which users cannot write.
        row = row or records.encode_kv(b"", main, main, 1, b"", 0)
        if next_key[:-_AFTER_MAIN_BYTES] == sort_key[:-_AFTER_MAIN_BYTES]:
            self.rows[SUPERSEDED].append((tables.log_key(main, sub, deleted), row))
            return
        key = records.decode_key(row)
        is_indexed = deleted or (
            self.live is not None
            and not records.decode_version(row) % changes.INDEX_EVERY
        )
        if is_indexed:
            self.rows[VERSIONS].append((tables.version_key(key, main), b""))
        self._add_change(key, main, sub, deleted, is_indexed)
        self.live = None if deleted else row
        if not is_same_user_key(sort_key, next_key):
            self._end_key(key)

    def _add_change(
        self, key: bytes, main: int, sub: int, deleted: bool, is_indexed: bool
    ) -> None:
        row_key = tables.put_key(main, key)
        replaced = 0
        if self.live is not None:
            self.rows[REPLACED].append((row_key, self.live))
            replaced = records.decode_mod_revision(self.live, key)
        if deleted:
            row_key = tables.deletion_key(main, sub)
            value = changes.deletion_value(varint(replaced), key)
        elif self.live is None and not sub:
            value = changes.FIRST_PUT
        else:
            value = changes.put_value(varint(replaced), sub, is_indexed)
        self.rows[CHANGES].append((row_key, value))

    def _end_key(self, key: bytes) -> None:
        if self.live is not None:
            self.rows[CURRENT].append((key, self.live))
            if lease := records.decode_lease(self.live):
                self.rows[LEASE_KEY].append((tables.lease_key_prefix(lease) + key, b""))
        self.live = None
