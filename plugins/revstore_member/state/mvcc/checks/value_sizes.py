"""Counts the size of the values, once, for a store whose ledger does not have it."""

from __future__ import annotations

from collections.abc import Callable

from revstore.common import logs
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import SIZED_KEYSPACES

LOG = logs.get(__name__)

_CHUNK_ROWS = 64
"""About 100 MB with maximum-size values."""
_BATCH_BYTES = 4 << 20


def count_value_bytes(
    view: CheckedView, on_batch: Callable[[], None]
) -> dict[str, int]:
    """Return ``Ledger.value_bytes``, without verifying the rows. Raises: StorageError."""
    LOG.info("measuring the store's data for the quota")
    suffix_bytes = view.ledger.suffix_bytes
    sizes = dict.fromkeys(SIZED_KEYSPACES, 0)
    batch_bytes = 0
    for name in SIZED_KEYSPACES:
        for _, values in view.engine.scan_values(name, b"", None, chunk=_CHUNK_ROWS):
            size = sum(map(len, values)) - suffix_bytes * len(values)
            sizes[name] += size
            batch_bytes += size
            if batch_bytes >= _BATCH_BYTES:
                batch_bytes = 0
                on_batch()
    return sizes
