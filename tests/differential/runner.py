"""Run every operation on both servers in lockstep, and compare the responses.

Consecutive reads run concurrently; everything else is sequential. Watches are compared
at barriers: revstore responds to a progress request once its watchers have caught up,
and etcd must then deliver the same messages. etcd's own progress notification may
arrive early, so it is compared but not used as a barrier.
"""

from __future__ import annotations

import asyncio
import time
from itertools import zip_longest
from typing import Any

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from tests.differential.compare import difference, normalize
from tests.differential.differences import Differences
from tests.differential.ops import (
    READS,
    ChosenLease,
    CloseWatches,
    CompareHistory,
    KeepAlive,
    NegativeWatch,
    Op,
    RangeStream,
    Restart,
    Unary,
    Watch,
    line,
)
from tests.differential.sides import Side
from tests.differential.tapes import Record, WatchTape, until

SETTLED_S = 3.0
PROGRESS = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())


class MismatchError(AssertionError):
    """The two servers differ; ``op`` is the operation that showed it."""

    def __init__(self, op: Op, detail: str) -> None:
        super().__init__(f"{op}\n{detail}")
        self.op = op


class Runner:
    """Runs operations on both sides and remembers what it needs to compare."""

    def __init__(self, etcd: Side, revstore: Side, differences: Differences) -> None:
        self.etcd = etcd
        self.revstore = revstore
        self.differences = differences
        self.revision = 1
        self.compacted = -1
        self.done = 0
        self._reads: list[tuple[Op, asyncio.Task[None]]] = []
        self._starts: dict[int, list[tuple[int, int]]] = {}
        self._unsettled = False
        self._lagging = False
        self._hashes: dict[int, Any] = {}
        """etcd's HashKV just before each compaction; None if no key was live."""

    @property
    def _sides(self) -> tuple[Side, Side]:
        return self.etcd, self.revstore

    async def close(self) -> None:
        """Cancel pending reads and close both connections."""
        for _op, task in self._reads:
            task.cancel()
        tasks = [task for _op, task in self._reads]
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(side.close() for side in self._sides))

    async def run(self, op: Op) -> None:
        """Run one operation.

        Raises:
            MismatchError: the responses differ; for a read, a later call may raise it.
        """
        self.done += 1
        if isinstance(op, Unary) and op.name in READS:
            self._reads.append((op, asyncio.create_task(self._unary(op))))
            if len(self._reads) >= 16:
                await self.settle_reads()
            return
        await self.settle_reads()
        match op:
            case Unary():
                await self._change(op)
            case RangeStream():
                await self._range_stream(op)
            case KeepAlive():
                await self._keep_alive(op)
            case ChosenLease():
                await self._chosen_lease(op)
            case Watch():
                await self._watch(op)
            case NegativeWatch():
                await self._negative_watch(op)
            case CloseWatches():
                await self._close_watches(op)
            case Restart():
                await self._restart(op)
            case CompareHistory():
                await self._compare_history(op)

    async def settle_reads(self) -> None:
        """Wait for in-flight reads. Raises: see ``run``."""
        reads, self._reads = self._reads, []
        tasks = [task for _op, task in reads]
        results = await asyncio.gather(*tasks, return_exceptions=True)
        for result in results:
            if result is not None:
                raise result

    async def finish(self) -> None:
        """Run the final comparisons. Raises: see ``run``."""
        await self.settle_reads()
        await self.barrier(CompareHistory())
        await self._compare_history(CompareHistory())

    async def _call_both(self, name: str, request: Any) -> tuple[Any, Any]:
        responses = await asyncio.gather(
            *(side.call(name, request) for side in self._sides)
        )
        return normalize(responses[0]), normalize(responses[1])

    def _assert_equal(self, op: Op, request: Any, expected: Any, got: Any) -> None:
        mismatch = difference(request, expected, got)
        if mismatch is not None:
            raise MismatchError(op, mismatch)

    async def _change(self, op: Unary) -> None:
        if isinstance(op.request, rpc.CompactionRequest):
            await self.barrier(op)
            await self._let_etcd_catch_up()
            await self._hash_before_compaction(op, op.request.revision)
        await self._unary(op)

    async def _hash_before_compaction(self, op: Op, revision: int) -> None:
        if not self.compacted < revision <= self.revision or revision == 0:
            return
        request = rpc.HashKVRequest(revision=revision)
        known = await self._hash(op, request)
        everything = rpc.RangeRequest(
            key=b"\0", range_end=b"\0", revision=revision, count_only=True
        )
        alive: Any = await self.etcd.call("Range", everything)
        self._hashes[revision] = known if alive.count else None

    async def _unary(self, op: Unary) -> None:
        request = op.request
        rejection = self.differences.not_for_etcd(request)
        if rejection is not None:
            got = normalize(await self.revstore.call(op.name, request))
            self._assert_equal(op, request, rejection, got)
            return
        if isinstance(request, rpc.HashKVRequest):
            await self._hash(op, request)
            return
        response, got = await self._call_both(op.name, request)
        expected = self.differences.expected(request, response, self.revision)
        self._assert_equal(op, request, expected, got)
        self._track_state(op, got)

    async def _hash(self, op: Op, request: rpc.HashKVRequest) -> Any:
        """Compare hashes and return etcd's.

        With no live keys, etcd also hashes rows that a compaction has yet to delete, so
        a mismatch counts only if it persists.
        """
        got = normalize(await self.revstore.call("HashKV", request))
        for_etcd = self.differences.for_etcd(request)
        deadline = time.monotonic() + SETTLED_S
        while True:
            response = normalize(await self.etcd.call("HashKV", for_etcd))
            if response == errors.COMPACTED:
                self._compacted_hash(op, request, response, got)
                return response
            expected = self.differences.expected(request, response, self.revision)
            if expected == got or time.monotonic() > deadline:
                self._assert_equal(op, request, expected, got)
                return expected

    def _compacted_hash(
        self, op: Op, request: rpc.HashKVRequest, response: Any, got: Any
    ) -> None:
        if request.revision not in self._hashes:
            self._assert_equal(op, request, response, got)
            return
        known = self._hashes[request.revision]
        if known is None:
            # With no live keys, only 3.6 computes a compaction hash.
            return
        known.header.revision = self.revision
        allowed = self.differences.compacted_hash(known, self.compacted)
        again = got != errors.COMPACTED and got.compact_revision == self.compacted
        if got not in allowed and not (again and request.revision == self.compacted):
            self._assert_equal(op, request, known, got)

    def _track_state(self, op: Unary, got: Any) -> None:
        if isinstance(got, ApiError) or op.name in READS:
            return
        if got.header.revision > self.revision:
            self.revision = got.header.revision
            self._unsettled = True
        if isinstance(op.request, rpc.CompactionRequest):
            self.compacted = op.request.revision
        if isinstance(op.request, rpc.AlarmRequest) and op.request.action:
            self.differences.no_space = op.request.action == op.request.ACTIVATE

    async def _range_stream(self, op: RangeStream) -> None:
        request = op.request
        assert isinstance(request, rpc.RangeRequest)
        plain_request = rpc.RangeRequest()
        plain_request.CopyFrom(request)
        plain_request.ClearField("sort_order")
        plain_request.ClearField("sort_target")
        response = normalize(await self.etcd.call("Range", plain_request))
        got = normalize(await self.revstore.range_stream(request))
        expected = self.differences.range_stream(request, response)
        self._assert_equal(op, plain_request, expected, got)

    async def _keep_alive(self, op: KeepAlive) -> None:
        responses = await asyncio.gather(
            *(side.keep_alive(op.leases) for side in self._sides)
        )
        for expected, got in zip(*responses, strict=True):
            self._assert_equal(op, None, normalize(expected), normalize(got))

    async def _chosen_lease(self, op: ChosenLease) -> None:
        seen = await asyncio.gather(
            *(self._use_chosen_lease(side, op.ttl) for side in self._sides)
        )
        if seen[0] != seen[1]:
            raise MismatchError(op, f"  etcd:     {seen[0]}\n  revstore: {seen[1]}")

    async def _use_chosen_lease(self, side: Side, ttl: int) -> list[str]:
        """Grant, use and revoke a lease; return the results without its id."""
        granted: Any = normalize(
            await side.call("LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl))
        )
        assert not isinstance(granted, ApiError), granted
        lease = granted.ID
        alive = (await side.keep_alive((lease,)))[0]
        listed: Any = await side.call("LeaseLeases", rpc.LeaseLeasesRequest())
        ids = {status.ID for status in listed.leases}
        revoked = await side.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        again = await side.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease))
        return [
            f"positive {lease > 0}",
            f"ttl {granted.TTL} at {granted.header.revision}",
            f"alive {alive.TTL} {lease == alive.ID}",
            f"listed {lease in ids}",
            f"revoked {normalize(revoked)}",
            f"again {again}",
        ]

    async def _watch(self, op: Watch) -> None:
        kind = op.request.WhichOneof("request_union")
        if kind != "progress_request":
            if kind == "cancel_request":
                await self.barrier(op)
            if self._names_ended_watch(op):
                self.differences.use("id of an ended watch")
                return
        tapes = [await side.tape(op.stream) for side in self._sides]
        if kind == "create_request":
            await self._create(op, tapes)
        elif kind == "cancel_request":
            await self._cancel(op, tapes)
        else:
            await self.barrier(op, only=op.stream)

    def _names_ended_watch(self, op: Watch) -> bool:
        """Return whether the request refers to a watcher canceled by compaction."""
        tape = self.etcd.tapes.get(op.stream)
        if tape is None:
            return False
        ended = {record.watch_id for record in tape.records if record.compacted}
        request = op.request
        return (
            request.create_request.watch_id or request.cancel_request.watch_id
        ) in ended

    async def _create(self, op: Watch, tapes: list[WatchTape]) -> None:
        counts = [len(tape.records) + 1 for tape in tapes]
        assert counts[0] == counts[1]
        start = op.request.create_request.start_revision
        self._starts.setdefault(op.stream, []).append((start, self.compacted))
        for tape, count in zip(tapes, counts, strict=True):
            await tape.send(op.request)
            await until(
                lambda tape=tape, count=count: len(tape.records) >= count,  # type: ignore[misc]  # bound now
                f"created for {op}",
                tape,
            )
        left, right = (tape.records[-1].control[0] for tape in tapes)
        self._assert_equal(op, None, normalize(left), normalize(right))
        self._unsettled = True
        self._lagging = self._lagging or 0 < start <= self.revision
        if 0 < start < self.compacted:
            records = [tape.records[-1] for tape in tapes]
            await until(lambda: all(r.ended for r in records), f"end of {op}", *tapes)

    async def _let_etcd_catch_up(self) -> None:
        """Wait until etcd's watchers have read the history they requested.

        etcd syncs all lagging watchers together every 100 ms, and an earlier compaction
        cancels even those with nothing to read. An extra watcher that is sure to get a
        response signals when the sync has run.
        """
        if not self._lagging:
            return
        self._lagging = False
        create = rpc.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1)
        tape = await WatchTape.open(self.etcd.client, "etcd")
        try:
            await tape.send(rpc.WatchRequest(create_request=create))
            await until(
                lambda: any(r.events or r.ended for r in tape.records),
                "history",
                tape,
            )
        finally:
            await tape.close()

    async def _cancel(self, op: Watch, tapes: list[WatchTape]) -> None:
        """Cancel, then use a progress request to check nothing else arrived."""
        for tape in tapes:
            await tape.send(op.request)
        self._unsettled = True
        await self.barrier(op, only=op.stream)

    async def _negative_watch(self, op: NegativeWatch) -> None:
        tape = await WatchTape.open(self.revstore.client, "revstore")
        try:
            await tape.send(op.request)
            await until(lambda: bool(tape.records), f"a response to {op}", tape)
            got = normalize(tape.records[0].control[0])
        finally:
            await tape.close()
        reason = "etcdserver: mvcc: required revision has been compacted"
        expected = rpc.WatchResponse(
            watch_id=-1, created=True, canceled=True, cancel_reason=reason
        )
        expected.header.revision = self.revision
        self.differences.use("negative watch")
        self._assert_equal(op, None, expected, got)

    async def _close_watches(self, op: CloseWatches) -> None:
        await self.barrier(op)
        for side in self._sides:
            tape = side.tapes.pop(op.stream, None)
            if tape is not None:
                await tape.close()
        self._starts.pop(op.stream, None)

    async def _restart(self, op: Restart) -> None:
        await self.barrier(op)
        await self._commit_in_etcd()
        self._starts.clear()
        await asyncio.gather(*(side.restart(kill=op.kill) for side in self._sides))

    async def _commit_in_etcd(self) -> None:
        """Force etcd to commit its applied state, a side effect of the Hash call.

        After a restart, 3.4.23 reapplies the entries that follow the last successful
        key change, against newer leases. A put that was rejected for a missing lease
        can then succeed.
        """
        await self.etcd.client.unary("/etcdserverpb.Maintenance/Hash", b"")

    async def _compare_history(self, op: CompareHistory) -> None:
        """Compare HashKV at every revision after the compact revision."""
        for revision in range(max(self.compacted + 1, 1), self.revision + 1):
            request = rpc.HashKVRequest(revision=revision)
            read = Unary("HashKV", request)
            self._reads.append((op, asyncio.create_task(self._unary(read))))
            if len(self._reads) >= 16:
                await self.settle_reads()
        await self.settle_reads()

    async def barrier(self, op: Op, only: int | None = None) -> None:
        """Compare the messages received so far on one or all watch streams."""
        if only is None and not self._unsettled:
            return
        await self.settle_reads()
        for stream in sorted(self.etcd.tapes):
            if only in (None, stream):
                await self._settle_stream(op, stream)
        if only is None:
            self._unsettled = False

    async def _settle_stream(self, op: Op, stream: int) -> None:
        etcd, revstore = (side.tapes[stream] for side in self._sides)
        promised: list[list[Any]] | None = None
        if self._waits_for_future(stream, revstore):
            self.differences.use("progress beside a future watch")
        else:
            await self._progress(op, etcd, revstore)
            promised = self._stream_messages(stream, revstore)

        def expected() -> list[list[Any]]:
            return (
                self._stream_messages(stream, revstore)
                if promised is None
                else promised
            )

        try:
            await until(
                lambda: self._stream_messages(stream, etcd) == expected(),
                f"equal watches for {op}",
                etcd,
                revstore,
            )
        except TimeoutError:
            detail = _first_difference(self._stream_messages(stream, etcd), expected())
            raise MismatchError(op, f"  on stream {stream}, {detail}") from None
        problems = [p for record in revstore.records for p in record.problems]
        if problems:
            raise MismatchError(op, f"  revstore on stream {stream}: {problems}")

    def _waits_for_future(self, stream: int, tape: WatchTape) -> bool:
        """Return whether an active watcher starts at a future revision."""
        starts = self._starts.get(stream, [])
        return any(
            start > self.revision + 1 and not record.ended
            for record, (start, _) in zip(tape.records, starts, strict=True)
        )

    async def _progress(self, op: Op, etcd: WatchTape, revstore: WatchTape) -> None:
        """Request progress from both servers; revstore has then sent every event."""
        responses = []
        for tape in (etcd, revstore):
            count = len(tape.progress) + 1
            await tape.send(PROGRESS)
            await until(
                lambda tape=tape, count=count: len(tape.progress) >= count,  # type: ignore[misc]  # bound now
                f"progress for {op}",
                tape,
            )
            responses.append(normalize(tape.progress[-1]))
        self._assert_equal(op, None, *responses)

    def _stream_messages(self, stream: int, tape: WatchTape) -> list[list[Any]]:
        return [
            self._watcher_messages(stream, index, r)
            for index, r in enumerate(tape.records)
        ]

    def _watcher_messages(self, stream: int, index: int, record: Record) -> list[Any]:
        """A record in comparable form."""
        start, compacted = self._starts[stream][index]
        events = self.differences.history_from(start, compacted, record.events)
        control = [normalize(response) for response in record.control]
        return [*control, *events]


def _first_difference(received: list[list[Any]], expected: list[list[Any]]) -> str:
    """Describe the first difference between two streams."""
    for number, pair in enumerate(zip(received, expected, strict=False)):
        for position, (left, right) in enumerate(zip_longest(*pair)):
            if left != right:
                texts = [
                    line(message) if message else "nothing" for message in (left, right)
                ]
                return (
                    f"watcher {number}, message {position}:\n"
                    f"  etcd:     {texts[0]}\n  revstore: {texts[1]}"
                )
    return f"{len(received)} watchers in etcd, {len(expected)} in revstore"
