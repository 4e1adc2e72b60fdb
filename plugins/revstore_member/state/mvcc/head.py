"""The newest state of a store, which its transactions advance and its flushes record."""

from __future__ import annotations

from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.mvcc.writes.layers import Layers


class Head:
    """The fields of ``Store`` that its parts share.

    It is a base class and not a member, because every request reads these fields.
    """

    revision: int
    """The current revision."""
    applied_index: int
    applied_term: int
    half_applied: bool
    """True if a transaction is partially applied. Until it is complete, reads use the
    revision before it, and nothing is flushed. Set by ``Store.run_step``."""
    superseded: bool
    """True if an undrained revision changes the same key more than once."""
    layers: Layers
    """Other threads may read them: a change always reaches the layer below before it
    leaves the one above. ``Store.suspend`` and ``Store.reload`` replace them."""
    system: SystemTables
    uses_range_tombstones: bool
    """See ``StoreOptions.range_tombstones``."""
