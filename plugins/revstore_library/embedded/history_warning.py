"""Warns once if a store without auto-compaction consists mostly of history."""

from __future__ import annotations

from revstore.common import logs
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.tables import CHANGES, CURRENT, REPLACED

LOG = logs.get(__name__)

VERSIONS_PER_KEY_MIN = 10
HISTORY_BYTES_MIN = 8 << 20
SAMPLE_ROWS = 16
ROW_OVERHEAD_BYTES = 64
"""Roughly what an old version costs besides its row: its keys, and its change."""


class HistoryWarning:
    """Runs on the store's thread."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._is_silent = replica.settings.auto_compaction_retention > 0
        self._compact_revision = replica.store.compact_revision

    def check(self) -> None:
        """Look at the flushed rows. Raises: StorageError."""
        store = self._replica.store
        if self._is_silent or self._replica.stopped or store.compaction_pending():
            return
        if store.compact_revision != self._compact_revision:
            return  # The program compacts the store by itself.
        view = store.layers.checked_view()
        keys, versions, old_rows = (
            view.ledger.tally(name).rows for name in (CURRENT, CHANGES, REPLACED)
        )
        if not old_rows or versions < VERSIONS_PER_KEY_MIN * keys:
            return
        pages = view.scan_values(REPLACED, b"", None, limit=SAMPLE_ROWS)
        sizes = [len(row) for _, rows in pages for row in rows]
        row_bytes = sum(sizes) / max(len(sizes), 1) + ROW_OVERHEAD_BYTES
        if old_rows * row_bytes >= HISTORY_BYTES_MIN:
            self._is_silent = True
            LOG.warn(
                f"the store in {self._replica.settings.data_dir} keeps {versions} "
                f"versions for {keys} keys, and grows until it is compacted; open it "
                'with profile="cache" or auto_compaction_retention, or call compact()'
            )
