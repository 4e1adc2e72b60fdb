"""Run every operation on both servers in lockstep, and compare the responses.

Consecutive reads run concurrently; everything else is sequential. Watches are compared
at barriers: revstore responds to a progress request once its watchers have caught up,
and etcd must then deliver the same messages. etcd's own progress notification may
arrive early, so it is compared but not used as a barrier.
"""

from __future__ import annotations

import asyncio
import time
from copy import copy
from itertools import zip_longest
from typing import Any

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.compare import describe, difference, normalize
from tests.support.differential.differences import Differences
from tests.support.differential.ops import (
    READS,
    AutoIdLease,
    CloseWatches,
    CompareHistory,
    KeepAlive,
    NegativeWatch,
    Op,
    RangeStream,
    Restart,
    Unary,
    Watch,
    create_watch,
)
from tests.support.differential.recorder import WatchRecorder, until
from tests.support.differential.sides import Side

HASH_RETRY_S = 3.0
CONCURRENT_READS = 16
SCRATCH_STREAM = -1
"""A short-lived watch stream that is not compared."""


class MismatchError(AssertionError):
    """The two servers responded differently."""

    def __init__(self, op: Op, detail: str) -> None:
        super().__init__(f"{op}\n{detail}")


class Runner:
    """Runs operations on both sides, tracking the state needed to compare them."""

    def __init__(self, etcd: Side, revstore: Side, differences: Differences) -> None:
        self.etcd = etcd
        self.revstore = revstore
        self.differences = differences
        self.revision = 1
        self.compacted = -1
        self._sides = etcd, revstore
        self._reads: list[asyncio.Task[None]] = []
        self._starts: dict[int, list[tuple[int, int]]] = {}
        """Each watcher's start revision and initial compact revision, by stream."""
        self._needs_barrier = False
        self._lagging = False
        self._hashes: dict[int, Any] = {}
        """etcd's HashKV just before each compaction; None if no key was live."""

    async def close(self) -> None:
        """Cancel pending reads and close both connections."""
        for task in self._reads:
            task.cancel()
        await asyncio.gather(*self._reads, return_exceptions=True)
        await asyncio.gather(*(side.close() for side in self._sides))

    async def run(self, op: Op) -> None:
        """Run an operation. Raises: MismatchError, possibly for an earlier read."""
        if isinstance(op, Unary) and op.name in READS:
            self._reads.append(asyncio.create_task(self._unary(op)))
            if len(self._reads) >= CONCURRENT_READS:
                await self._drain_reads()
            return
        await self._drain_reads()
        match op:
            case Unary(request=rpc.CompactionRequest(revision=revision)):
                await self.barrier(op)
                await self._let_etcd_catch_up()
                await self._hash_before_compaction(op, revision)
                await self._unary(op)
            case Unary():
                await self._unary(op)
            case RangeStream():
                await self._range_stream(op)
            case KeepAlive():
                await self._keep_alive(op)
            case AutoIdLease():
                results = [await self._use_lease(side, op.ttl) for side in self._sides]
                self._assert_equal(op, None, *results)
            case Watch():
                await self._watch(op)
            case NegativeWatch():
                await self._negative_watch(op)
            case CloseWatches():
                await self.barrier(op)
                for side in self._sides:
                    await side.close_watch(op.stream)
                self._starts.pop(op.stream, None)
            case Restart():
                await self._restart(op)
            case CompareHistory():
                for revision in range(max(self.compacted + 1, 1), self.revision + 1):
                    request = rpc.HashKVRequest(revision=revision)
                    await self.run(Unary("HashKV", request))
                await self._drain_reads()
            case _:
                raise TypeError(op)

    async def _drain_reads(self) -> None:
        reads, self._reads = self._reads, []
        for result in await asyncio.gather(*reads, return_exceptions=True):
            if result is not None:
                raise result

    async def finish(self) -> None:
        """Run the final comparisons. Raises: see ``run``."""
        await self._drain_reads()
        await self.barrier(CompareHistory())
        await self.run(CompareHistory())

    def _assert_equal(self, op: Op, request: Any, expected: Any, actual: Any) -> None:
        mismatch = difference(request, normalize(expected), normalize(actual))
        if mismatch is not None:
            raise MismatchError(op, mismatch)

    async def _hash_before_compaction(self, op: Op, revision: int) -> None:
        if not self.compacted < revision <= self.revision or revision == 0:
            return
        request = rpc.HashKVRequest(revision=revision)
        etcd_hash = await self._hash(op, request)
        everything = rpc.RangeRequest(
            key=b"\0", range_end=b"\0", revision=revision, count_only=True
        )
        live_keys = await self.etcd.call("Range", everything)
        self._hashes[revision] = etcd_hash if live_keys.count else None

    async def _unary(self, op: Unary) -> None:
        request = op.request
        rejection = self.differences.rejection(request)
        if rejection is not None:
            actual = await self.revstore.call(op.name, request)
            self._assert_equal(op, request, rejection, actual)
            return
        if isinstance(request, rpc.HashKVRequest):
            await self._hash(op, request)
            return
        calls = (side.call(op.name, request) for side in self._sides)
        response, actual = await asyncio.gather(*calls)
        expected = self.differences.expected(request, response, self.revision)
        if not self.differences.is_earlier_error(request, response, actual):
            self._assert_equal(op, request, expected, actual)
        self._track_state(op, actual)

    async def _hash(self, op: Op, request: rpc.HashKVRequest) -> Any:
        """Compare hashes and return etcd's.

        With no live keys, etcd also hashes rows that a compaction has yet to delete, so
        a mismatch counts only if it persists.
        """
        actual = normalize(await self.revstore.call("HashKV", request))
        if request.revision < 0:
            self.differences.use("negative hash revision")
        etcd_request = rpc.HashKVRequest(revision=max(request.revision, 0))
        deadline = time.monotonic() + HASH_RETRY_S
        while True:
            response = normalize(await self.etcd.call("HashKV", etcd_request))
            if response == errors.COMPACTED:
                self._check_compacted_hash(op, request.revision, actual)
                return response
            expected = self.differences.expected(request, response, self.revision)
            if expected == actual or time.monotonic() > deadline:
                self._assert_equal(op, request, expected, actual)
                return expected

    def _check_compacted_hash(self, op: Op, revision: int, actual: Any) -> None:
        if revision not in self._hashes:
            self._assert_equal(op, None, errors.COMPACTED, actual)
            return
        etcd_hash = self._hashes[revision]
        if etcd_hash is None:
            return  # With no live keys, only 3.6 computes a compaction hash.
        self.differences.use("hash at the compact revision")
        # Compaction hashes are cached for a while. On a miss, the compact revision
        # itself is rehashed, and older revisions are rejected.
        if actual == errors.COMPACTED:
            is_miss = revision != self.compacted
        else:
            is_miss = revision == self.compacted == actual.compact_revision
        if not is_miss:
            etcd_hash.header.revision = self.revision
            self._assert_equal(op, None, etcd_hash, actual)

    def _track_state(self, op: Unary, actual: Any) -> None:
        if isinstance(actual, ApiError) or op.name in READS:
            return
        if actual.header.revision > self.revision:
            self.revision = actual.header.revision
            self._needs_barrier = True
        if isinstance(op.request, rpc.CompactionRequest):
            self.compacted = op.request.revision
        if isinstance(op.request, rpc.AlarmRequest) and op.request.action:
            self.differences.no_space = op.request.action == op.request.ACTIVATE

    async def _range_stream(self, op: RangeStream) -> None:
        unsorted = copy(op.request)
        unsorted.ClearField("sort_order")
        unsorted.ClearField("sort_target")
        response = await self.etcd.call("Range", unsorted)
        actual = await self.revstore.range_stream(op.request)
        expected = self.differences.range_stream(op.request, response)
        self._assert_equal(op, unsorted, expected, actual)

    async def _keep_alive(self, op: KeepAlive) -> None:
        responses = [await side.keep_alive(op.leases) for side in self._sides]
        for expected, actual in zip(*responses, strict=True):
            self._assert_equal(op, None, expected, actual)

    async def _use_lease(self, side: Side, ttl: int) -> list[str]:
        """Grant, use and revoke a lease; return the results without its ID."""
        granted = await side.call("LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl))
        assert not isinstance(granted, ApiError), granted
        lease = granted.ID
        renewal = (await side.keep_alive((lease,)))[0]
        listed = await side.call("LeaseLeases", rpc.LeaseLeasesRequest())
        ids = {status.ID for status in listed.leases}
        revoked = await side.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        second_revoke = await side.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        return [
            f"positive {lease > 0}",
            f"ttl {granted.TTL} at {granted.header.revision}",
            f"alive {renewal.TTL} {lease == renewal.ID}",
            f"listed {lease in ids}",
            f"revoked {normalize(revoked)}",
            f"again {second_revoke}",
        ]

    async def _watch(self, op: Watch) -> None:
        request, kind = op.request, op.request.WhichOneof("request_union")
        if kind == "cancel_request":
            await self.barrier(op)
        streams = [await side.watch(op.stream) for side in self._sides]
        compacted = {item.watch_id for item in streams[0].records if item.compacted}
        watch_id = request.create_request.watch_id or request.cancel_request.watch_id
        if kind == "progress_request":
            await self.barrier(op, only=op.stream)
        elif kind == "cancel_request":
            await self._cancel(op, streams)
        elif watch_id in compacted:
            self.differences.use("watch id reuse")
        else:
            await self._create(op, streams)

    async def _cancel(self, op: Watch, streams: list[WatchRecorder]) -> None:
        watch_id = op.request.cancel_request.watch_id
        known = [
            record
            for stream in streams
            for record in stream.records
            if record.watch_id == watch_id and (record.compacted or not record.canceled)
        ]
        for stream in streams:
            await stream.send(op.request)

        def is_acknowledged() -> bool:
            return all(record.canceled and not record.compacted for record in known)

        await until(is_acknowledged, f"{op}", *streams)
        self._needs_barrier = True
        await self.barrier(op, only=op.stream)

    async def _create(self, op: Watch, streams: list[WatchRecorder]) -> None:
        start = op.request.create_request.start_revision
        self._starts.setdefault(op.stream, []).append((start, self.compacted))
        left, right = [await stream.create(op.request) for stream in streams]
        self._assert_equal(op, None, left.control[0], right.control[0])
        self._needs_barrier = True
        self._lagging = self._lagging or 0 < start <= self.revision
        if 0 < start < self.compacted:
            await until(lambda: left.canceled and right.canceled, f"{op}", *streams)

    async def _let_etcd_catch_up(self) -> None:
        """Wait until etcd's watchers have read the history they requested.

        etcd syncs all lagging watchers together every 100 ms, and a compaction that
        happens before then cancels even those with nothing to read. An extra watcher
        that is sure to get a response signals when the sync has run.
        """
        if not self._lagging:
            return
        self._lagging = False
        request = create_watch(key=b"\0", range_end=b"\0", start_revision=1)
        stream = await self.etcd.watch(SCRATCH_STREAM)
        record = await stream.create(request)
        await until(lambda: record.events or record.canceled, "history", stream)
        await self.etcd.close_watch(SCRATCH_STREAM)

    async def _negative_watch(self, op: NegativeWatch) -> None:
        stream = await self.revstore.watch(SCRATCH_STREAM)
        actual = (await stream.create(op.request)).control[0]
        await self.revstore.close_watch(SCRATCH_STREAM)
        reason = "etcdserver: mvcc: required revision has been compacted"
        expected = rpc.WatchResponse(
            watch_id=-1, created=True, canceled=True, cancel_reason=reason
        )
        expected.header.revision = self.revision
        self.differences.use("negative watch")
        self._assert_equal(op, None, expected, actual)

    async def _restart(self, op: Restart) -> None:
        await self.barrier(op)
        # Hash makes etcd commit its state. Otherwise 3.4.23 would reapply the entries
        # since the last key change against newer leases, and a put that was rejected
        # for a missing lease could succeed.
        await self.etcd.call("Hash", rpc.HashRequest())
        self._starts.clear()
        await asyncio.gather(*(side.restart(kill=op.kill) for side in self._sides))

    async def barrier(self, op: Op, only: int | None = None) -> None:
        """Compare the messages received so far on one or all watch streams."""
        if only is None and not self._needs_barrier:
            return
        await self._drain_reads()
        for stream in sorted(self.etcd.streams):
            if only in (None, stream):
                await self._compare_stream(op, stream)
        if only is None:
            self._needs_barrier = False

    async def _compare_stream(self, op: Op, stream: int) -> None:
        etcd, revstore = (side.streams[stream] for side in self._sides)
        starts = self._starts.get(stream, [])

        def messages(recorder: WatchRecorder) -> list[list[Any]]:
            return [
                list(map(normalize, record.control))
                + self.differences.history_from(*start, record.events)
                + (record.frames if record.keeps_up(start[0]) else [])
                for record, start in zip(recorder.records, starts, strict=True)
            ]

        at_progress = None
        if all(record.canceled for record in revstore.records):
            self.differences.use("progress without watchers")
        elif any(
            start > self.revision + 1 and not record.canceled
            for record, (start, _) in zip(revstore.records, starts, strict=True)
        ):
            self.differences.use("progress with a future watch")
        else:
            progress = await etcd.request_progress(), await revstore.request_progress()
            self._assert_equal(op, None, *progress)
            at_progress = messages(revstore)  # All events must have been sent by now.

        def expected() -> list[list[Any]]:
            return messages(revstore) if at_progress is None else at_progress

        try:
            await until(lambda: messages(etcd) == expected(), f"{op}", etcd, revstore)
        except TimeoutError:
            detail = _first_difference(messages(etcd), expected())
            raise MismatchError(op, f"  on stream {stream}, {detail}") from None
        if problems := [text for item in revstore.records for text in item.problems]:
            raise MismatchError(op, f"  revstore on stream {stream}: {problems}")


def _first_difference(received: list[list[Any]], expected: list[list[Any]]) -> str:
    """Describe the first difference between two streams."""
    for number, pair in enumerate(zip(received, expected, strict=False)):
        for position, (left, right) in enumerate(zip_longest(*pair)):
            if left != right:
                return f"watcher {number}, message {position}:\n{describe(left, right)}"
    return f"{len(received)} watchers in etcd, {len(expected)} in revstore"
