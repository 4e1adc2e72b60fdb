"""Applies lease requests from the log.

Results never depend on a clock or on the lessor's deadlines, and any ApiError is raised
before anything is changed. A lease's row and its keys change in the same atomic batch.
"""

from __future__ import annotations

from revstore import errors
from revstore.common.steps import Steps
from revstore.proto import rpc_pb2
from revstore.proto.lease_pb2 import Lease as LeaseRow
from revstore.types import ApplyResult
from revstore_member.state.lease.lessor import TTL_MAX_S, Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import LEASE, lease_key_prefix


def apply_grant(
    store: Store, lessor: Lessor, request: rpc_pb2.LeaseGrantRequest
) -> ApplyResult:
    """Create a lease, raising its TTL to the minimum if necessary.

    Kernel: ``apply_kernel.apply_grant`` (tests/system/kernels/compare_writes.py).
    """
    lease_id = request.ID
    if lease_id == 0:
        raise errors.LEASE_NOT_FOUND.fresh()
    if request.TTL > TTL_MAX_S:
        raise errors.LEASE_TTL_TOO_LARGE.fresh()
    # The lessor mirrors the stored leases, and verifying a miss in the store is slow.
    if lease_id in lessor:
        raise errors.LEASE_EXIST.fresh()
    ttl = max(request.TTL, lessor.min_ttl_s)
    row = LeaseRow(ID=lease_id, TTL=ttl)
    store.system.put(LEASE, lease_key_prefix(lease_id), row.SerializeToString())
    lessor.granted(lease_id, ttl)
    response = rpc_pb2.LeaseGrantResponse(ID=lease_id, TTL=ttl)
    return ApplyResult(0, response.SerializeToString())


def apply_revoke(
    store: Store, lessor: Lessor, request: rpc_pb2.LeaseRevokeRequest
) -> Steps[ApplyResult]:
    """Revoke a lease and delete its keys, in order, in one revision."""
    lease_id = request.ID
    if not store.system.lease_exists(lease_id):
        raise errors.LEASE_NOT_FOUND.fresh()
    txn = store.begin()
    yield from txn.delete_lease_keys(lease_id, store.read_lease_keys)
    revision = txn.commit() if txn.changed else 0
    store.system.delete(LEASE, lease_key_prefix(lease_id))
    lessor.revoked(lease_id)
    return ApplyResult(revision)


def apply_checkpoint(
    store: Store, lessor: Lessor, request: rpc_pb2.LeaseCheckpointRequest
) -> ApplyResult:
    """Record each lease's remaining TTL, ignoring unknown leases."""
    applied: list[tuple[int, int]] = []
    for checkpoint in request.checkpoints:
        key = lease_key_prefix(checkpoint.ID)
        data = store.system.get(LEASE, key)
        if data is None:
            continue
        row = LeaseRow.FromString(data)
        row.RemainingTTL = checkpoint.remaining_TTL
        store.system.put(LEASE, key, row.SerializeToString())
        applied.append((checkpoint.ID, checkpoint.remaining_TTL))
    lessor.checkpointed(applied)
    return ApplyResult(0)
