"""The fingerprint of a restored state, from which the new cluster gets its ID.

Backups of one state can differ: in their layout, their members, their log position and
the progress of a compaction. The fingerprint covers none of that.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from hashlib import sha256
from itertools import chain, takewhile

import google_crc32c

from revstore.backup import schema
from revstore.backup.file import Database, Progress
from revstore.backup.load import load_history, load_system_rows, read_state
from revstore.interfaces.backend import Backend, Pair
from revstore.state.mvcc.records import decode_key
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import SYSTEM_KEYSPACES, log_key

TOMBSTONE_KEY_BYTES = len(log_key(0, 0, True))


class FingerprintLoader:
    """Loads a backup as ``load_store`` does, and hashes it in the same pass."""

    def __init__(
        self, database: Database, progress: Progress, bump_revision: int = 0
    ) -> None:
        self._database = database
        self._progress = progress
        self._bump_revision = bump_revision
        self._state = read_state(database)
        self._first_uncompacted = log_key(self._state.compact_revision + 1, 0, False)
        self._hash = sha256()

    def load(self, backend: Backend) -> Store:
        """Fill an empty backend. Raises: StorageError."""
        store = load_history(
            self._history(), self._state, backend, self._progress, self._bump_revision
        )
        load_system_rows(self._database, store)
        self._hash.update(b"%d %d" % (store.revision, store.compact_revision))
        for keyspace in SYSTEM_KEYSPACES:
            self._hash.update(keyspace.encode())
            for key, row in store.system_scan(keyspace):
                self._hash.update(b"%d %d %b%b" % (len(key), len(row), key, row))
        return store

    def fingerprint(self) -> bytes:
        """Return the fingerprint of the state that ``load`` has loaded."""
        return self._hash.digest()

    def _history(self) -> Iterator[list[Pair]]:
        """Yield all rows, and hash those that a client can still read."""
        first_uncompacted = self._first_uncompacted
        replaced = self._replaced_rows() if self._state.pending else set()
        # SHA-256 would slow a restore by a tenth. One CRC is not enough, because it is
        # blind to changes in a value that ends with its own CRC.
        castagnoli = ieee = 0
        for rows in self._database.rows(schema.KEY):
            readable = rows
            if rows and rows[0][0] < first_uncompacted:
                readable = [
                    (key, row)
                    for key, row in rows
                    if key >= first_uncompacted
                    or (len(key) != TOMBSTONE_KEY_BYTES and key not in replaced)
                ]
            data = b"".join(chain.from_iterable(readable))
            castagnoli = google_crc32c.extend(castagnoli, data)
            ieee = zlib.crc32(data, ieee)
            yield rows
        self._hash.update(b"%08x%08x" % (castagnoli, ieee))

    def _replaced_rows(self) -> set[bytes]:
        """Return the keys of the rows that an unfinished compaction would delete."""
        rows = chain.from_iterable(self._database.rows(schema.KEY))
        compacted = takewhile(lambda pair: pair[0] < self._first_uncompacted, rows)
        newest: dict[bytes, bytes] = {}
        replaced = set()
        for row_key, row in compacted:
            key = decode_key(row)
            if key in newest:
                replaced.add(newest[key])
            newest[key] = row_key
        return replaced
