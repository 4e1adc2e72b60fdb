"""Changes the store's record of restores and forced recoveries.

The members share it through lease checkpoints that name no lease, and have the additions
in a field of our own. Such an entry changes nothing in etcd or in a release without the
record, and no client can send one.
"""

from __future__ import annotations

from msgspec.structs import replace

from revstore.interfaces.recoveries import Recoveries, Restore
from revstore.proto.rpc_pb2 import LeaseCheckpointRequest
from revstore_member.state.mvcc.rows.recoveries_row import (
    decode_recoveries,
    encode_recoveries,
)
from revstore_member.state.mvcc.store import Store

JUMP_MIN = 10**6
"""Covers the lost writes if the clock is behind the restored revision."""
ANY_REVISION = 0
"""As ``Restore.revision`` in an entry: the one that the store has when it is applied."""


def jump_target(revision: int, unix_time: float) -> int:
    """Return a revision above all that clients have seen of a restored store.

    A fixed distance would give the same revisions again if one state is restored twice.
    So the target is the Unix time in microseconds: no store writes faster than that
    clock runs, and a double still holds the number exactly.
    """
    now_us = int(unix_time * 1e6)
    # A target that is ahead of the clock could be chosen again by the next restore.
    return now_us if now_us > revision else revision + JUMP_MIN


def make_request(additions: Recoveries) -> LeaseCheckpointRequest:
    """Return the request that adds to every member's record."""
    return LeaseCheckpointRequest(recoveries=encode_recoveries(additions))


def apply_additions(store: Store, request: LeaseCheckpointRequest) -> None:
    """Apply an entry's additions. A repeated entry changes nothing."""
    additions = decode_recoveries(request.recoveries)
    add_forced_recoveries(store, additions)
    for restore in additions.restores:
        is_due = restore.revision in (store.revision, ANY_REVISION)
        if is_due and restore.jumped_to > store.revision:
            jump(store, restore.jumped_to, restore.note)


def jump(store: Store, revision: int, note: str = "") -> None:
    """Skip to a later revision, and record that."""
    _add_restore(store, Restore(store.revision, revision, note))
    store.jump_to(revision)


def add_forced_recoveries(store: Store, other: Recoveries) -> None:
    """Add what another record says about forced recoveries.

    That decides no entry's effect, so a member may also do it outside the log.
    """
    merged = store.recoveries.merged_with(other)
    if merged != store.recoveries:
        store.set_recoveries(merged)


def record_restore(store: Store, note: str, *, is_exact: bool) -> None:
    """Record the restore that has just filled a store, and drop its forced recoveries.

    The new members can have the IDs of members that those recoveries removed.
    """
    store.set_recoveries(Recoveries(store.recoveries.restores))
    jumped_to = store.revision if is_exact else 0
    _add_restore(store, Restore(store.revision, jumped_to, note))


def _add_restore(store: Store, restore: Restore) -> None:
    """Of the earlier restores, keep only the skips that no compaction has covered."""
    earlier = [
        replace(each, note="")
        for each in store.recoveries.restores
        if each.skipped and each.jumped_to > store.compact_revision
    ]
    store.set_recoveries(replace(store.recoveries, restores=(*earlier, restore)))
