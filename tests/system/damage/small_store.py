"""Creates and reads the store that the offline tests damage."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any

import revstore

HOSTILE_KEY = b"key/\x1b[2J\xff"
PAIRS = {b"key/%03d" % n: Random(n).randbytes(200) for n in range(300)}
PAIRS[HOSTILE_KEY] = b"the value of the hostile key"


def create(path: Path, backend: str = "lmdb", *, purge: bool = True) -> Path:
    """Create a store at revision 5, whose log no longer has its first entries."""
    options = {"segment_bytes": 1024 if purge else 1 << 20}
    with revstore.open(
        path, backend=backend, wal_options=options, max_txn_ops=400
    ) as store:
        store.put_many(PAIRS)
        store.put("leased", "1", lease=store.lease(1000, lease_id=7))
        store.put("last", "x" * 2000)
        store.put("last", "2")
    return path


def read(path: Path, revision: int = 0) -> dict[bytes, Any]:
    with revstore.open(path) as store:
        return {pair.key: pair for pair in store.range(prefix="", revision=revision)}
