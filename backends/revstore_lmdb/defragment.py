"""Defragmentation: copies the data to a new file without free pages.

LMDB never returns pages to the file system, and keys inserted in random order leave
pages one-third empty. We therefore copy the rows incrementally, in key order, from a
single read transaction. Batches written in the meantime are spooled to a file and then
replayed on the copy in the same order.

The copy always has the current layout, so this also converts a store of layout 1.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import lmdb
import msgspec

from revstore.errors import StorageError
from revstore.interfaces.backend import Pair, WriteBatch
from revstore.interfaces.plugin_tools import CHUNK_ITEMS, pause_if_due
from revstore_lmdb.directory import DATA_FILE
from revstore_lmdb.long_keys import SPACER_ROW, Keyspace
from revstore_lmdb.old_layout import read_whole
from revstore_lmdb.padding import database_names
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.tree_check import read_tree
from revstore_lmdb.writes import commit

STEP_BYTES = 4 << 20
"""Approximate bytes copied per step."""
ROW_COST = 100
"""Fixed per-row overhead, in bytes, counted toward ``STEP_BYTES``."""
BATCHES_FILE = "batches"
_LENGTH_BYTES = 8

Spaces = dict[str, Keyspace]
Open = Callable[[Path], tuple[lmdb.Environment, Spaces]]


class MapGrewError(StorageError):
    """A resize of the map ended the copy's read transaction."""


class _Changes(msgspec.Struct, array_like=True):
    """The on-disk form of a ``KeyspaceBatch``."""

    keyspace: str
    delete_ranges: list[tuple[bytes, bytes | None]]
    deletes: list[bytes]
    puts: list[Pair]


class Rewrite:
    """A copy in progress: built by ``steps``, and deleted unless detached."""

    def __init__(
        self,
        env: lmdb.Environment,
        spaces: Spaces,
        pages: PageMap | None,
        path: Path,
        open_copy: Open,
    ) -> None:
        """Start copying the current contents of ``env``."""
        self._path = path
        self._spaces = spaces
        self._pages = pages
        path.mkdir()
        self._batches = open(path / BATCHES_FILE, "w+b")  # noqa: SIM115 - see discard
        self._applied_bytes = 0
        self._written_bytes = 0
        self._new_batches = 0
        """The number of batches recorded since the last step."""
        self._failure: Exception | None = None
        self._detached = False
        try:
            self._copy, self._copy_spaces = open_copy(path)
        except BaseException:
            self._batches.close()
            shutil.rmtree(path, ignore_errors=True)
            raise
        self._txn = env.begin()
        expected_databases = 2 * len(spaces)
        if self._txn.stat()["entries"] != expected_databases:
            self.discard()
            raise StorageError(
                "the store has keyspaces that were not declared when it was opened"
            )

    def record(self, batch: WriteBatch) -> None:
        """Record a batch that was just committed. Errors are raised by ``steps``."""
        changes = [
            _Changes(name, part.delete_ranges, part.deletes, part.puts)
            for name, part in batch.keyspaces.items()
        ]
        encoded = msgspec.msgpack.encode(changes)
        try:
            self._batches.seek(self._written_bytes)
            self._batches.write(len(encoded).to_bytes(_LENGTH_BYTES, "big") + encoded)
            self._written_bytes = self._batches.tell()
            self._new_batches += 1
        except (OSError, ValueError) as exc:
            self._failure = exc

    def cancel(self, reason: str, error: type[StorageError] = StorageError) -> None:
        """Release the old environment; ``steps`` then raises ``error``."""
        self._failure = error(reason)
        self._txn.abort()

    def steps(self) -> Iterator[None]:
        """Copy the data. When the generator finishes, the copy is up to date.

        Raises:
            StorageError: ``cancel`` was called.
            lmdb.Error, OSError: the copy could not be written.
        """
        for name, space in self._spaces.items():
            target = self._copy_spaces[name]
            rows_name, layers_name = database_names(space.padding, name)
            if space.padding == target.padding:
                yield from self._copy_rows(rows_name, space.rows, target.rows)
                yield from self._copy_rows(
                    layers_name, space.layers, target.layers, SPACER_ROW
                )
            else:
                yield from self._convert(name, rows_name)
        self._txn.abort()
        self._new_batches = 0
        while not self._apply_recorded():
            yield
            self._check()
        self._copy.sync(True)

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _copy_rows(
        self,
        name: bytes,
        source: lmdb._Database,
        target: lmdb._Database,
        omitted_key: bytes = b"",
    ) -> Iterator[None]:
        rows = self._prefetched(name, self._txn.cursor(source).iternext(True, True))
        expected = self._txn.stat(source)["entries"]
        if omitted_key and self._txn.cursor(source).set_key(omitted_key):
            rows = (row for row in rows if row[0] != omitted_key)
            expected -= 1
        copied = 1
        while copied:
            with self._copy.begin(write=True) as txn, txn.cursor(target) as cursor:
                copied, _ = cursor.putmulti(_step_rows(rows), append=True)
            yield
            self._check()
        # Appending silently drops a key that is out of order.
        with self._copy.begin() as txn:
            if txn.stat(target)["entries"] != expected:
                raise lmdb.CorruptedError("rows are missing or out of order")

    def _prefetched(self, name: bytes, rows: Iterator[Pair]) -> Iterator[Pair]:
        """Pass on all rows of a database; without readahead, request their pages."""
        if self._pages is not None and (prefetcher := self._pages.prefetcher):
            return prefetcher.along(read_tree(self._txn, name), rows)
        return rows

    def _convert(self, keyspace: str, rows_name: bytes) -> Iterator[None]:
        pairs = read_whole(self._txn, self._spaces[keyspace])
        pairs = self._prefetched(rows_name, pairs)
        while puts := list(_step_rows(pairs)):
            batch = WriteBatch()
            batch.keyspace(keyspace).puts = puts
            self._commit(batch)
            yield
            self._check()

    def _apply_recorded(self) -> bool:
        """Replay a step's batches; return True once caught up.

        Writes wait for the step, and their owner sizes batches to what the disk can take.
        So a step replays few: one more than were written since the last, which converges.
        """
        count, self._new_batches = self._new_batches + 1, 0
        for _ in range(count):
            if self._applied_bytes < self._written_bytes:
                self._apply_next()
        return self._applied_bytes == self._written_bytes

    def _apply_next(self) -> None:
        """Apply the oldest recorded batch."""
        file = self._batches
        file.seek(self._applied_bytes)
        size = int.from_bytes(file.read(_LENGTH_BYTES), "big")
        batch = msgspec.msgpack.decode(file.read(size), type=list[_Changes])
        self._applied_bytes = file.tell()
        decoded = WriteBatch()
        for part in batch:
            changes = decoded.keyspace(part.keyspace)
            changes.delete_ranges = part.delete_ranges
            changes.deletes = part.deletes
            changes.puts = part.puts
        self._commit(decoded)

    def _commit(self, batch: WriteBatch) -> None:
        while True:
            try:
                commit(self._copy, self._copy_spaces, batch.keyspaces)
                return
            except lmdb.MapFullError:
                # The copy can outgrow the store: by padding, or as its full pages split.
                self._copy.set_mapsize(2 * self._copy.info()["map_size"])

    def replace(self, directory: Path) -> None:
        """Atomically rename the copy over the data file.

        Raises:
            OSError: the rename failed; the data file is unchanged.
        """
        (self._path / DATA_FILE).rename(directory / DATA_FILE)

    def detach(self) -> tuple[lmdb.Environment, Spaces]:
        """Transfer ownership of the copy to the caller."""
        self._detached = True
        return self._copy, self._copy_spaces

    def discard(self) -> None:
        """Delete the copy unless it has been detached."""
        self._txn.abort()
        with suppress(OSError):  # Closing flushes, which fails on a full disk.
            self._batches.close()
        if not self._detached:
            self._copy.close()
        shutil.rmtree(self._path, ignore_errors=True)


def _step_rows(rows: Iterator[Pair]) -> Iterator[Pair]:
    """Yield one step's worth of rows."""
    bytes_left = STEP_BYTES
    for count, pair in enumerate(rows, 1):
        if not count % CHUNK_ITEMS:
            pause_if_due()
        yield pair
        bytes_left -= len(pair[0]) + len(pair[1]) + ROW_COST
        if bytes_left < 0:
            return
