"""Deletes the keys of many expired leases in key order, before ``open`` returns.

A lease's keys lie all over the backend, so revoking one lease after another rewrites a
page for each key. In key order, neighbours share that page. The deletions are ordinary
logged transactions, and only a shortcut: the revocations delete whatever is left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from revstore import errors
from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag
from revstore.state.apply.requests import PARSERS
from revstore.state.auth.info import AuthInfo
from revstore.state.auth.permissions import ROOT
from revstore.state.mvcc.records import decode_key
from revstore.types import ApplyResult

KEYS_MIN = 10_000
"""Fewer keys are left to the revocations, which take one revision for each lease."""
PASS_KEYS_MAX = 1 << 20
"""A pass takes no further lease once it holds this many keys in memory."""
TXN_KEYS = 128
BATCH_TXNS = 32
"""These share one sync of the log."""
TIMEOUTS = frozenset({errors.TIMEOUT, errors.TIMEOUT_DUE_TO_LEADER_FAIL})


class MassExpiry:
    """Runs on the store's thread, while nothing else can write to the store."""

    def __init__(
        self, replica: Replica, lease_ids: Iterable[int], done: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._lease_ids = iter(lease_ids)
        self._done = done
        self._keys: list[bytes] = []
        """The rest of the current pass, in descending order."""
        self._in_flight = 0
        self._has_failed = False

    def step(self) -> None:
        """Propose the next batch, or call ``done``."""
        if self._replica.stopped:
            return
        if not self._keys:
            self._begin_pass()
        if not self._keys or self._has_failed:
            self._done()
            return
        batch = self._keys[-BATCH_TXNS * TXN_KEYS :][::-1]
        del self._keys[-len(batch) :]
        starts = range(0, len(batch), TXN_KEYS)
        self._in_flight = len(starts)
        for start in starts:
            self._propose(batch[start : start + TXN_KEYS])

    def _begin_pass(self) -> None:
        keys: list[bytes] = []
        for lease_id in self._lease_ids:
            finish(self._replica.store.read_lease_keys(lease_id, keys.extend))
            if len(keys) >= PASS_KEYS_MAX:
                break
        if len(keys) >= KEYS_MIN:
            self._keys = sorted(keys, reverse=True)

    def _propose(self, keys: list[bytes]) -> None:
        request = rpc_pb2.TxnRequest()
        end = keys[-1] + b"\0"
        if self._first_keys(keys[0], end) == keys:  # No other key lies in between.
            deletion = request.success.add().request_delete_range
            deletion.key, deletion.range_end = keys[0], end
        else:
            for key in keys:
                request.success.add().request_delete_range.key = key
        payload = request.SerializeToString()
        auth = self._replica.auth
        user = AuthInfo(ROOT, auth.revision) if auth.enabled else None
        plan = PARSERS[Tag.TXN](payload)
        self._replica.propose(Tag.TXN, payload, plan, self._on_deleted, user)

    def _first_keys(self, start: bytes, end: bytes) -> list[bytes]:
        layers = self._replica.store.layers
        rows, _ = layers.page(start, end, None, TXN_KEYS, keys_only=True)
        return list(map(decode_key, rows))

    def _on_deleted(self, result: ApplyResult | ApiError) -> None:
        # An entry that has timed out is still applied, so only a refusal is a failure.
        if isinstance(result, ApiError) and result not in TIMEOUTS:
            self._has_failed = True
        self._in_flight -= 1
        if not self._in_flight:
            self._replica.shell.schedule(self.step)
