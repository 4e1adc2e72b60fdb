"""Decides how much of a backend counts against the quota (docs/design/space.md).

=========================  ===================================================
engine                     counted
=========================  ===================================================
does not reuse its space   its files
defers deletes, or memory  its space in use
any other, such as LMDB    the data, within 1/4 and all of the space in use
=========================  ===================================================
"""

from __future__ import annotations

from typing import NamedTuple

from revstore.interfaces.backend import Backend, BackendCapabilities, BackendStats
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.checksums import Ledger
from revstore_member.state.mvcc.tables import CHANGES, CURRENT, LEASE, REPLACED

ROW_OVERHEAD_BYTES = 40
"""About what etcd needs beside each version: its revision, and its place in a page."""
IN_USE_QUOTAS_MAX = 4
"""The most space in use, as a multiple of the counted size. Tiny values under long keys
come close to it, since a key is stored three times, in pages that are partly empty."""


class DataSize(NamedTuple):
    """The size of the flushed data, which is the same in every engine."""

    live_bytes: int
    """The newest version of each key, and the leases."""
    history_bytes: int
    """The replaced versions and the deletions, which a compaction can discard."""

    @property
    def total_bytes(self) -> int:
        return self.live_bytes + self.history_bytes

    @property
    def history_share(self) -> float:
        return self.history_bytes / max(self.total_bytes, 1)


def measure_data(ledger: Ledger) -> DataSize:
    """Return the data's size. Without ``value_bytes``, only the shares are of use."""
    keys = ledger.tally(CURRENT).rows
    live_rows = keys + ledger.tally(LEASE).rows
    # CHANGES has a row for each version, the live ones included, and each deletion.
    history_rows = max(ledger.tally(CHANGES).rows - keys, 0)
    return DataSize(
        ledger.value_bytes.get(CURRENT, 0) + ROW_OVERHEAD_BYTES * live_rows,
        ledger.value_bytes.get(REPLACED, 0) + ROW_OVERHEAD_BYTES * history_rows,
    )


def counted_bytes(
    engine: BackendCapabilities, stats: BackendStats, ledger: Ledger
) -> int:
    """Return the size that counts against the quota; see the table above."""
    if not engine.reuses_space:
        return stats.size_bytes
    in_use_bytes = stats.size_in_use_bytes
    if engine.defers_deletes or not engine.persistent or not ledger.value_bytes:
        return in_use_bytes
    least_bytes = in_use_bytes // IN_USE_QUOTAS_MAX
    return min(max(measure_data(ledger).total_bytes, least_bytes), in_use_bytes)


def count_backend(backend: Backend) -> int:
    """Return ``counted_bytes`` for a backend without a member. Raises: StorageError."""
    with checked(backend).snapshot() as view:
        return counted_bytes(backend.capabilities, backend.stats(), view.ledger)
