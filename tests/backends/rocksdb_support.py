"""Opens the RocksDB backend directly."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.plugin import RocksdbOptions

ROWS = ("rows",)


def open_rocksdb(path: Path, **options: Any) -> RocksdbBackend:
    return RocksdbBackend(path, ROWS, RocksdbOptions(**options))
