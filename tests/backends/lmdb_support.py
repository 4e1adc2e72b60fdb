"""Opens the LMDB backend directly."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions

MIB = 1024 * 1024


def open_lmdb(path: Path, **options: Any) -> LmdbBackend:
    return LmdbBackend(path, ["rows"], LmdbOptions(**options))
