"""Lists the keys of a lease."""

from __future__ import annotations

from revstore.common.steps import finish
from revstore_member.state.mvcc.store import Store


def lease_keys(store: Store, lease: int) -> list[bytes]:
    """Return the keys attached to a lease, sorted."""
    keys: list[bytes] = []
    finish(store.read_lease_keys(lease, keys.extend))
    return sorted(keys)
