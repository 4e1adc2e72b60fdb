"""Opens the RocksDB backend directly."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.declarations import RocksdbOptions

ROWS = ("rows",)


def open_rocksdb(path: Path, **options: Any) -> RocksdbBackend:
    return RocksdbBackend(path, ROWS, RocksdbOptions(**options))


@contextmanager
def spy_on_driver(store: RocksdbBackend) -> Iterator[Any]:
    with (
        mock.patch.object(store, "_db", wraps=store._db) as driver,
        mock.patch.object(store._journal, "_db", driver),
    ):
        yield driver
