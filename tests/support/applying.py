"""Applies requests in a single call, and hashes the result."""

from __future__ import annotations

from revstore.common.steps import Steps, finish
from revstore.state.apply.responses import Applied
from revstore.state.mvcc.hash_steps import hash_rows
from revstore.state.mvcc.store import Store
from revstore.types import ApplyResult


def whole(outcome: ApplyResult | Steps[Applied]) -> ApplyResult:
    """Run the remaining steps and return the result."""
    applied = outcome if isinstance(outcome, ApplyResult) else finish(outcome)
    return applied if isinstance(applied, ApplyResult) else finish(applied.steps)


def hash_all(store: Store) -> int:
    """Flush a store and return its Maintenance.Hash."""
    store.flush()
    return finish(hash_rows(store._backend.snapshot()))
