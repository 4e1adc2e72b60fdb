"""One run of a transaction's function; see docs/design/library.md.

Invariants:

1. All reads are at one revision, so the function sees a state that the store has had.
2. The commit succeeds only if each read would still give the same result.
3. Keys are those of the whole store, and values are bytes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from msgspec.structs import replace

from revstore.errors import (
    CompactedError,
    FutureRevisionError,
    GuardFailedError,
    UsageError,
)
from revstore.proto import rpc_pb2
from revstore_library.store import calls
from revstore_library.store.aio.connection import AsyncConnection
from revstore_library.store.aio.expiry import call_with_ttls
from revstore_library.store.aio.repeating import send_until_known
from revstore_library.store.arguments import Span
from revstore_library.store.conversion import BYTES
from revstore_library.store.rows import AsyncRows
from revstore_library.store.txn import Compare, Delete, ExpiringPuts, Operation, Put
from revstore_library.store.values import KeyValue, TxnResult


class AsyncAttempt:
    """Records the reads, and holds the writes back until ``commit``."""

    def __init__(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self.is_stale = False
        """True if a read has failed because its revision is gone."""
        self._is_over = False
        self._revision = 0
        self._pairs: dict[bytes, KeyValue | None] = {}
        self._spans: set[Span] = set()
        self._writes: dict[bytes, Put[bytes] | Delete] = {}

    async def get(self, key: bytes) -> KeyValue | None:
        """Return a pair. One that this attempt has written has no revisions."""
        self._check_running()
        while key not in self._writes and key not in self._pairs:
            with self._noting_staleness():
                call = calls.get_all([key], self._revision, BYTES)
                revision, (pair,) = await self.connection.call(call)
            self._revision = self._revision or revision
            # Another task of the function may have chosen the revision meanwhile.
            if revision == self._revision:
                self._pairs[key] = pair
        return self._current(key)

    async def range(self, span: Span) -> list[KeyValue]:
        """Return the pairs in a span, in key order."""
        self._check_running()
        if not self._revision:
            revision = await self.connection.call(calls.latest_revision(span))
            self._revision = self._revision or revision
        if span not in self._spans:
            request = rpc_pb2.RangeRequest(
                key=span[0], range_end=span[1], revision=self._revision
            )
            with self._noting_staleness():
                rows: AsyncRows[KeyValue] = AsyncRows(self.connection.read(request))
                self._pairs.update({pair.key: pair async for pair in rows})
            self._spans.add(span)
        keys = sorted(key for key in {*self._pairs, *self._writes} if _has(span, key))
        return [pair for key in keys if (pair := self._current(key)) is not None]

    def _current(self, key: bytes) -> KeyValue | None:
        if (write := self._writes.get(key)) is None:
            return self._pairs[key]
        return KeyValue(key, write.value, 0, 0, 0) if isinstance(write, Put) else None

    @contextmanager
    def _noting_staleness(self) -> Iterator[None]:
        try:
            yield
        except (CompactedError, FutureRevisionError):  # The second follows a restore.
            self.is_stale = True  # The function may catch the error.
            raise

    def put(self, key: bytes, put: Put[bytes]) -> None:
        self._check_running()
        if put.keep_lease and (earlier := self._writes.get(key)) is not None:
            if isinstance(earlier, Put):
                put = replace(earlier, value=put.value)
            else:
                put = Put(key, put.value)  # A deleted key has no lease.
        self._writes[key] = put

    def delete(self, key: bytes) -> None:
        self._check_running()
        self._writes[key] = Delete(key)

    def end(self) -> None:
        """Refuse further reads and writes, which no commit would include."""
        self._is_over = True

    def _check_running(self) -> None:
        if self._is_over:
            raise UsageError("this transaction has ended; use it only in its function")

    async def commit(self, guards: Sequence[Compare[bytes]]) -> bool:
        """Apply the writes; return False after a conflict.

        Raises: GuardFailedError, OutcomeUnknown, and the errors of ``txn``.
        """
        if self.is_stale:
            return False
        if self._writes and await self._write([*guards, *self._conditions()]):
            return True
        if guards and not await self._send(guards, []):
            raise GuardFailedError(
                "the transaction's guard is false, as after the loss of a lock or of "
                "leadership, so nothing was written"
            )
        return not self._writes

    def _conditions(self) -> Iterator[Compare[bytes]]:
        for key, pair in self._pairs.items():
            yield Compare.mod(key, "=", 0 if pair is None else pair.mod_revision)
        # These find new keys. Only the conditions above can find deleted ones.
        for key, end in self._spans:
            unchanged = Compare.mod(key, "<", self._revision + 1)
            yield replace(unchanged, range_end=end)

    async def _write(self, conditions: Sequence[Compare[bytes]]) -> TxnResult:
        writes = list(self._writes.values())
        # A key never gets an old revision back, but it can become absent again.
        if any(self._pairs.get(key) is not None for key in self._writes):
            return await send_until_known(lambda: self._send(conditions, writes))
        return await self._send(conditions, writes)

    async def _send(
        self, conditions: Sequence[Compare[bytes]], writes: Sequence[Operation[bytes]]
    ) -> TxnResult:
        expiring: ExpiringPuts = []
        call = calls.txn(conditions, writes, (), BYTES, expiring)
        if expiring:
            return await call_with_ttls(self.connection, call, expiring)
        return await self.connection.call(call)


def _has(span: Span, key: bytes) -> bool:
    start, end = span
    return start <= key and (end == b"\x00" or key < end)
