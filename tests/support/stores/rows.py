"""Alters a backend's rows behind the store's back."""

from __future__ import annotations

from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import contents
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.rows.meta_row import plain_state


def set_row(engine, keyspace, key, stored):
    """Change a row behind the store's back; None removes it."""
    batch = WriteBatch()
    if stored is None:
        batch.delete(keyspace, key)
    else:
        batch.put(keyspace, key, stored)
    engine.write(batch, Durability.VOLATILE)


def to_format_2(engine):
    """Rewrite a store as the previous data format has it."""
    batch = WriteBatch()
    for name, pairs in contents(checked(engine), tables.KEYSPACES).items():
        for key, value in pairs:
            batch.put(name, key, plain_state(value) if name == tables.META else value)
    engine.write(batch, Durability.VOLATILE)
