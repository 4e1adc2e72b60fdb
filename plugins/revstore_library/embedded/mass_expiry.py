"""Deletes the keys of many expired leases in key order, before ``open`` returns.

A lease's keys lie all over the backend, so revoking one lease after another rewrites a
page for each key. In key order, neighbours share that page. The deletions are ordinary
logged transactions, and only a shortcut: the revocations delete whatever is left.

A deleted value is copied to the history before its old pages are free. Flushing often
keeps the files from growing by all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from revstore import errors
from revstore.common.steps import finish
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.replica import Replica
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.permissions import ROOT
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.requests import Tag

KEYS_MIN = 10_000
"""Fewer keys are left to the revocations, which take one revision for each lease, unless
they have ``FLUSH_BYTES``."""
FLUSH_BYTES = 4 << 20
TXN_BYTES = 1 << 20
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
        self._unflushed_bytes = 0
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
        if self._unflushed_bytes >= FLUSH_BYTES:
            self._unflushed_bytes = 0
            self._replica.flusher.when_flushed(self._on_flushed)
            return
        requests: list[rpc_pb2.TxnRequest] = []
        while self._keys and self._unflushed_bytes < FLUSH_BYTES:
            requests.append(self._take_request())
            if len(requests) == BATCH_TXNS:
                break
        self._in_flight = len(requests)
        for request in requests:
            self._propose(request)

    def _on_flushed(self, error: ApiError | None) -> None:
        self._replica.shell.schedule(self.step)  # A failure has stopped the replica.

    def _begin_pass(self) -> None:
        keys: list[bytes] = []
        for lease_id in self._lease_ids:
            finish(self._replica.store.read_lease_keys(lease_id, keys.extend))
            if len(keys) >= PASS_KEYS_MAX:
                break
        if len(keys) >= KEYS_MIN or self._measure(keys, FLUSH_BYTES)[1] >= FLUSH_BYTES:
            self._keys = sorted(keys, reverse=True)

    def _measure(self, keys: list[bytes], bytes_max: int) -> tuple[int, int]:
        """Return the number and the size of the first keys' rows, up to ``bytes_max``."""
        count = size = 0
        while count < len(keys) and size < bytes_max:
            size += len(self._replica.store.get(keys[count]) or b"")
            count += 1
        return count, size

    def _take_request(self) -> rpc_pb2.TxnRequest:
        """Return the deletion of the next keys."""
        keys = self._keys[: -TXN_KEYS - 1 : -1]
        request = rpc_pb2.TxnRequest()
        layers = self._replica.store.layers
        rows, _ = layers.page(keys[0], keys[-1] + b"\0", None, TXN_KEYS)
        count, size = len(rows), sum(map(len, rows))
        if rows and list(map(decode_key, rows)) == keys[:count]:  # No other in between.
            deletion = request.success.add().request_delete_range
            deletion.key, deletion.range_end = keys[0], keys[count - 1] + b"\0"
        else:
            count, size = self._measure(keys, TXN_BYTES)
            for key in keys[:count]:
                request.success.add().request_delete_range.key = key
        del self._keys[-count:]
        self._unflushed_bytes += size
        return request

    def _propose(self, request: rpc_pb2.TxnRequest) -> None:
        payload = request.SerializeToString()
        auth = self._replica.auth
        user = AuthInfo(ROOT, auth.revision) if auth.enabled else None
        plan = PARSERS[Tag.TXN](payload)
        self._replica.propose(Tag.TXN, payload, plan, self._on_deleted, user)

    def _on_deleted(self, result: ApplyResult | ApiError) -> None:
        # An entry that has timed out is still applied, so only a refusal is a failure.
        if isinstance(result, ApiError) and result not in TIMEOUTS:
            self._has_failed = True
        self._in_flight -= 1
        if not self._in_flight:
            self._replica.shell.schedule(self.step)
