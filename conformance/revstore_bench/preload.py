"""Loaded by the fork server. Opening a store triggers all lazy imports up front."""

from __future__ import annotations

import gc
from tempfile import TemporaryDirectory

import revstore
from revstore_bench import measure
from revstore_bench.directories import place_on_disk

with TemporaryDirectory(prefix="revstore-bench-", dir=place_on_disk()) as _path:
    revstore.open(_path, backend="memory").close()

# Otherwise each new process would scan all these objects before its first sample.
gc.collect()
gc.freeze()

__all__ = ["measure"]
