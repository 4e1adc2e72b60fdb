"""Range iterators of an embedded store.

An iterator returns its whole range, whatever is compacted in the meantime. It must not
hold that compaction back either, because the application may never finish it. So once
its revision is compacted, the unread rows move to a temporary file.

All methods run on the store's thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator
from contextlib import closing, suppress
from os import SEEK_END
from pathlib import Path
from typing import IO, TYPE_CHECKING, cast
from weakref import finalize, ref
from zlib import crc32

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.disk_space import RESERVE_BYTES_MAX, check_room_for_copy
from revstore.errors import StorageError
from revstore_library.embedded.promises import Promise
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.reads.query import RangeQuery, RangeResult
from revstore_member.state.mvcc.store import Store

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer
    from revstore_library.embedded.store_thread import EmbeddedShell

LOG = logs.get(__name__)

ROWS_PER_CHUNK = 1_000
CHECK_INTERVAL_S = 0.1
"""How often an open iterator checks for a compaction."""

RowChunk = tuple[list[bytes], bool]
"""Rows, and whether more follow."""


class RangeFeed:
    """Reads a range in chunks, all at the same revision."""

    def __init__(self, shell: EmbeddedShell, query: RangeQuery) -> None:
        self._shell = shell
        self._query = query
        self._range: _OpenRange | None = None
        self.revision = 0
        """The revision of the chunks; set by the first ``read``."""

    def read(self, replica: Replica, promise: Promise) -> None:
        """Resolve ``promise`` with the next chunk."""
        if self._range is None:
            self._range = _OpenRange(replica, self._query)
            self._range.owner = self._shell.when_dropped(self, self._range.close)
            self.revision = self._range.revision
        promise.resolve(self._range.read())


class _OpenRange:
    """A partially read range. It outlives its feed, to be closed on the right thread."""

    def __init__(self, replica: Replica, query: RangeQuery) -> None:
        self.owner: ref[object] | None = None
        self._store = replica.store
        self.revision = query.revision if query.revision > 0 else self._store.revision
        self._chunks = _read_chunks(self._store, query)
        self._spool = _Spool(replica.settings.data_dir, replica.layers)
        self._is_closed = False
        self._task = replica.make_chore(self._spool_if_compacted)

    def read(self) -> RowChunk:
        """Return the next chunk. Raises: ApiError, StorageError."""
        if self._is_closed:  # The rows could not be saved.
            raise errors.COMPACTED.fresh()
        rows, more = self._spool.pop() if self._spool else next(self._chunks)
        if more:
            self._task.start_after(CHECK_INTERVAL_S)
        else:
            self.close()
        return rows, more

    def _spool_if_compacted(self) -> bool:
        if self._is_closed:
            return False
        if self._store.compact_revision <= self.revision:
            self._task.start_after(CHECK_INTERVAL_S)
            return False
        chunk = next(self._chunks, None)
        if chunk is None:
            return False
        try:
            self._spool.append(chunk)
        except (OSError, StorageError):
            LOG.warn("no room on disk for the rest of a range that was compacted")
            self.close()
        return True

    def close(self) -> None:
        self.owner = None
        self._is_closed = True
        self._chunks.close()
        self._spool.close()


def _read_chunks(store: Store, query: RangeQuery) -> Generator[RowChunk]:
    """Yield a range's chunks. The revision is pinned until the generator ends."""
    results = store.range_chunks(query, ROWS_PER_CHUNK, count=False)
    count = 0
    with closing(cast(Generator[RangeResult], results)):
        for result in results:
            count += len(result.kvs)
            yield result.kvs, result.more and count != query.limit


class _Spool:
    """A queue of chunks in an unnamed file, which a crash cannot leave behind."""

    def __init__(self, directory: Path, layers: Layer | None) -> None:
        self._directory = directory
        self._layers = layers
        self._file: IO[bytes] | None = None
        self._extents: deque[tuple[int, int, int]] = deque()
        """Each chunk's offset, size and CRC."""

    def __bool__(self) -> bool:
        return bool(self._extents)

    def append(self, chunk: RowChunk) -> None:
        """Add a chunk. Raises: OSError, StorageError."""
        # The log must not run out of space for the sake of an iterator.
        check_room_for_copy(self._directory, RESERVE_BYTES_MAX)
        if self._file is None:
            from tempfile import TemporaryFile  # Slow to import, and rarely needed.

            self._file = TemporaryFile(dir=self._directory)  # noqa: SIM115 - see close
            # The iterator may outlive the store's thread.
            finalize(self, self._file.close)
        data = msgspec.msgpack.encode(chunk)
        offset = self._file.seek(0, SEEK_END)
        if self._layers is not None:
            data = self._layers.encode(data, b"range %d" % offset)
        self._file.write(data)
        self._file.flush()
        self._extents.append((offset, len(data), crc32(data)))

    def pop(self) -> RowChunk:
        """Remove and return the oldest chunk. Raises: StorageError."""
        assert self._file is not None
        offset, size, crc = self._extents.popleft()
        try:
            self._file.seek(offset)
            data = self._file.read(size)
        except OSError as exc:
            raise StorageError(
                f"a range's temporary file is unreadable: {exc}"
            ) from exc
        if crc32(data) != crc:
            raise StorageError("a range's temporary file is damaged")
        if self._layers is not None:
            data = self._layers.decode(data, b"range %d" % offset)
        return msgspec.msgpack.decode(data, type=RowChunk)

    def close(self) -> None:
        if self._file is not None:
            with suppress(OSError):  # Closing flushes, which fails on a full disk.
                self._file.close()
