"""Recognizes the calls that release a lock, a leadership, a job or a lease.

Invariants:

1. A release only ends a lease, or deletes single keys that have one, or a job whose
   claim has one. So a client over its limit can neither write nor delete other data.
2. What it releases exists. Each release thus uses up something that a counted call made.
3. One that changes nothing, say for a false comparison, passes ``PASSES_MAX`` times a
   second. That is enough for retries, and too little for a flood.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from google.protobuf.message import DecodeError

from revstore.errors import ApiError, StorageError
from revstore.proto.kv_pb2 import KeyValue
from revstore.proto.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest, TxnRequest
from revstore.proto.v3election_pb2 import ResignRequest
from revstore.proto.v3lock_pb2 import UnlockRequest
from revstore_features.clients.costs import TXN
from revstore_member.replica.components import Revocation
from revstore_member.replica.replica import Replica
from revstore_member.state.auth.info import AuthInfo

UNLOCK = "/v3lockpb.Lock/Unlock"
RESIGN = "/v3electionpb.Election/Resign"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
DELETE = "/etcdserverpb.KV/DeleteRange"

PASSES_MAX = 3
PASS_PERIOD_S = 1.0
TXN_BYTES_MAX = 64 * 1024
"""A larger transaction is not examined, so that refusing it stays cheap."""

_JOB_CLAIM = re.compile(rb"(?P<queue>.+)/claims/(?P<number>[0-9]{16})", re.DOTALL)
"""A key of the library's queues; see ``revstore_library.store.recipes.attempts``."""


class Release(NamedTuple):
    """What a request would release, if that exists."""

    keys: Sequence[bytes] = ()
    lease: int = 0


class _Hold(NamedTuple):
    """A lease, or one version of a key that has a lease."""

    lease: int
    key: bytes = b""
    revision: int = 0


def read_release(path: str, message: bytes) -> Release | None:
    """Return what a request releases, or None if it may do anything else."""
    try:
        if path == REVOKE:
            return Release(lease=LeaseRevokeRequest.FromString(message).ID)
        if path == UNLOCK:
            return Release([UnlockRequest.FromString(message).key])
        if path == RESIGN:
            return Release([ResignRequest.FromString(message).leader.key])
        if path == DELETE:
            request = DeleteRangeRequest.FromString(message)
            return None if request.range_end else Release([request.key])
        if path == TXN and len(message) <= TXN_BYTES_MAX:
            return _read_txn(TxnRequest.FromString(message))
    except DecodeError:
        pass
    return None


def _read_txn(txn: TxnRequest) -> Release | None:
    if any(compare.range_end for compare in txn.compare):
        return None
    if _finishes_job(txn):
        return Release([txn.compare[0].key])
    keys = []
    for op in (*txn.success, *txn.failure):
        kind = op.WhichOneof("request")
        # A release may read the key, to learn who has taken it.
        if kind not in ("request_delete_range", "request_range"):
            return None
        if getattr(op, kind).range_end:
            return None
        if kind == "request_delete_range":
            keys.append(op.request_delete_range.key)
    return Release(keys) if keys else None


def _finishes_job(txn: TxnRequest) -> bool:
    """Return whether it only deletes a job, its claim and its record of attempts."""
    if len(txn.compare) != 1 or txn.failure:
        return False
    claim = txn.compare[0].key
    if (match := _JOB_CLAIM.fullmatch(claim)) is None:
        return False
    item = b"%s/items/%s" % (match["queue"], match["number"])
    after_claim = claim[:-1] + bytes([claim[-1] + 1])
    deletions = [
        DeleteRangeRequest(key=item),
        DeleteRangeRequest(key=claim, range_end=after_claim),
    ]
    return [op.request_delete_range for op in txn.success] == deletions


class Releases:
    """Decides which releases pass although their client is over its limit."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._passes: dict[_Hold, Counter[str]] = {}
        """By user, so that one user cannot use up the passes of the holder."""
        self._period_ends_at = -inf
        replica.events.revocation_finished.add(self._on_revocation)

    def maybe_pass(self, user: str, release: Release) -> bool:
        """Count a release and return True, unless it has to be refused."""
        if self._replica.auth.enabled and not user:
            return True  # The service rejects it, and so makes the client log in again.
        now = self._replica.clock.now()
        if now >= self._period_ends_at:
            self._passes.clear()
            self._period_ends_at = now + PASS_PERIOD_S
        try:
            holds = self._find_holds(user, release)
        except (ApiError, StorageError):
            return False
        passes = [self._passes.setdefault(hold, Counter()) for hold in holds]
        if not passes or any(each[user] >= PASSES_MAX for each in passes):
            return False
        for each in passes:
            each[user] += 1
        return True

    def _find_holds(self, user: str, release: Release) -> list[_Hold]:
        """Return nothing if a key has no lease. Raises: ApiError, StorageError."""
        replica = self._replica
        if replica.installing:
            return []
        if not release.keys:
            return [_Hold(release.lease)] if release.lease in replica.lessor else []
        holds = []
        for key in set(release.keys):
            # Otherwise the error would show whether a forbidden key exists.
            info = AuthInfo(user, replica.auth.revision)
            replica.auth.check_delete(info, DeleteRangeRequest(key=key))
            if key and (row := replica.store.get(key)):
                pair = KeyValue.FromString(row)
                if not pair.lease:
                    return []
                holds.append(_Hold(pair.lease, key, pair.mod_revision))
        return holds

    def _on_revocation(self, revocation: Revocation) -> None:
        # A client may grant a lease with the same ID again.
        if not isinstance(revocation.outcome, ApiError):
            self._passes.pop(_Hold(revocation.lease), None)
