"""LMDB on ``EngineBackend``, with the optional reads that make it fast.

Each keyspace is a database, each batch a write transaction, and each view a read
transaction. LMDB rejects the empty key, so the keys keep their keyspace's prefix.
That also pads them: LMDB can fail to split a page that has keys of under 5 bytes.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile

import lmdb

from revstore.interfaces.backend import Pair, WriteBatch
from revstore.interfaces.backend_tools import paced
from revstore.interfaces.engine import EngineBackend, EngineView
from revstore_plainlmdb.declarations import CAPABILITIES

MAP_BYTES = 1 << 40
"""Address space, which takes neither memory nor disk."""
DAMAGE = (lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError)


class PlainLmdbView(EngineView):
    def __init__(
        self, txn: lmdb.Transaction[bytes], tables: dict[str, lmdb._Database]
    ) -> None:
        self._txn = txn
        self._tables = tables

    def get(self, keyspace: str, key: bytes) -> bytes | None:
        return self._txn.get(key, None, self._tables[keyspace])

    def iterate(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool
    ) -> Iterator[Pair]:
        assert hi is not None
        rows = self.iterate_limited(keyspace, lo, hi, reverse, sys.maxsize)
        return takewhile(lambda row: lo <= row[0] < hi, rows)

    def close(self) -> None:
        self._txn.abort()

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> Iterable[bytes | None]:
        table = self._tables[keyspace]
        return [self._txn.get(key, None, table) for key in keys]

    def iterate_limited(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool, limit: int
    ) -> Iterable[Pair]:
        # A cursor is lazy, and the base class stops it at the limit or the range's end.
        assert hi is not None
        cursor = self._txn.cursor(self._tables[keyspace])
        if not reverse:
            return cursor.iternext() if cursor.set_range(lo) else ()
        has_row = cursor.prev() if cursor.set_range(hi) else cursor.last()
        return cursor.iterprev() if has_row else ()

    def iterate_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> Iterable[bytes]:
        cursor = self._txn.cursor(self._tables[keyspace])
        return cursor.iternext(values=False) if cursor.set_range(lo) else ()


class PlainLmdbBackend(EngineBackend):
    capabilities = CAPABILITIES
    key_bytes_max = 511

    def open_engine(self, create: bool) -> None:
        path = self.directory / "data.mdb"
        if not create:
            path.stat()  # LMDB would replace a lost file with an empty one.
        self._env = lmdb.open(
            str(path), MAP_BYTES, subdir=False, max_dbs=64, max_readers=2048
        )
        self._tables = {
            name: self._env.open_db(name.encode()) for name in self.keyspaces
        }

    def commit(self, batch: WriteBatch) -> None:
        with self._env.begin(write=True) as txn:
            for name, changes in batch.keyspaces.items():
                table = self._tables[name]
                for key in paced(changes.deletes):
                    txn.delete(key, db=table)
                txn.cursor(table).putmulti(paced(changes.puts))

    def open_view(self) -> EngineView:
        return PlainLmdbView(self._env.begin(), self._tables)

    def close_engine(self) -> None:
        self._env.close()

    def used_bytes(self) -> int:
        with self._env.begin() as txn:
            trees = [txn.stat(table) for table in self._tables.values()]
        return sum(
            tree["psize"]
            * (tree["branch_pages"] + tree["leaf_pages"] + tree["overflow_pages"])
            for tree in trees
        )

    def is_damage(self, error: Exception) -> bool:
        return isinstance(error, (*DAMAGE, FileNotFoundError))
