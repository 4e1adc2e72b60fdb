"""Runs a store alongside its model, comparing responses and replaying after crashes."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import Any

from revstore.common.steps import Steps, advance, finish
from revstore.errors import ApiError
from revstore.interfaces.backend import Backend
from revstore.proto import rpc_pb2
from revstore.proto.kv_pb2 import KeyValue
from revstore.types import ApplyResult
from revstore_conformance.backend.harness import contents
from revstore_member.state.apply import kv, txn
from revstore_member.state.apply.deferred_responses import Applied
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.checks.checksums import CHECKSUM_BYTES
from revstore_member.state.mvcc.checks.scrub import check_view
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.reads.query import RangeResult, range_body
from revstore_member.state.mvcc.reads.ranges import read_range
from revstore_member.state.mvcc.rows.records import decode_key
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.writes import write
from revstore_member.state.mvcc.writes.flush import FlushJob
from tests.plugins.member.state.mvcc.model import Model
from tests.support.lease_keys import lease_keys
from tests.support.requests.random_kv import KEYS
from tests.support.store import ALL, add_lease, all_keys, finish_compaction, outcome

Outcome = ApplyResult | ApiError
MakeBackend = Callable[[], Backend]

OPTIONS = StoreOptions(compaction_batch_limit=7)
APPLIERS: dict[type, Callable[[Store, Any], Any]] = {
    rpc_pb2.PutRequest: kv.apply_put,
    rpc_pb2.DeleteRangeRequest: kv.apply_delete_range,
    rpc_pb2.TxnRequest: txn.apply_txn,
    rpc_pb2.CompactionRequest: kv.apply_compaction,
    rpc_pb2.LeaseGrantRequest: lambda store, request: add_lease(store, request.ID),
}


class Harness:
    """Feeds the same requests to the store and the model."""

    def __init__(
        self, make_backend: MakeBackend, seed: int = 1, options: StoreOptions = OPTIONS
    ) -> None:
        self.make_backend, self.options = make_backend, options
        self.random = Random(seed)
        self.backend = make_backend()
        self.room_bytes = inf
        self.store = self.open_store()
        self.model = Model()
        self.log: list[tuple[Any, Outcome]] = []
        self.job: FlushJob | None = None
        self.drained: list[tuple[int, int, bool, bytes]] = []
        self.readers: list[Steps[None]] = []
        """Range reads and hash jobs in progress; each one checks its own result."""

    def open_store(self) -> Store:
        store = Store(self.backend, self.options)
        store.flushes.room.use(lambda: self.room_bytes)
        return store

    def close(self) -> None:
        self.readers.clear()
        self.store.close()
        self.backend.close()

    def apply(self, request: Any) -> None:
        """Apply a request to the store and the model, and compare the responses."""
        expected = outcome(self.model.apply, request)
        actual = self._apply(len(self.log) + 1, request)
        self.log.append((request, actual))
        if isinstance(expected, ApiError) or isinstance(actual, ApiError):
            assert actual == expected, request
        else:
            assert actual.revision == self.model.revision, request
            expected.ClearField("header")
            assert type(expected).FromString(actual.body) == expected, request
        assert self.store.revision == self.model.revision
        events = self.store.drain_events()
        self.drained += [(e.revision, e.sub, e.deleted, e.kv) for e in events]

    def _apply(self, index: int, request: Any) -> Outcome:
        result: Any = outcome(APPLIERS[type(request)], self.store, request)
        is_done = isinstance(result, ApplyResult | ApiError)
        final: Outcome = result if is_done else outcome(self._apply_in_steps, result)
        self.store.set_applied(index, 1)
        return final

    def _apply_in_steps(self, steps: Steps[Applied]) -> ApplyResult:
        """Check that between steps, reads see the old state and nothing is flushed."""
        store = self.store
        before = store.range(ALL)
        leases = {lease: lease_keys(store, lease) for lease in self.model.leases}
        store.drain_events()  # Replay leaves events undrained.
        try:
            while True:
                try:
                    next(steps)
                except StopIteration as end:
                    result: Applied = end.value
                    break
                store.half_applied = True
                assert store.range(ALL) == before
                for row in before.kvs:
                    assert store.get(decode_key(row)) == row
                for lease, keys in leases.items():
                    assert lease_keys(store, lease) == keys
                assert store.flushes.begin() is None
                assert store.drain_events() == []
        finally:
            store.half_applied = False
        return result if isinstance(result, ApplyResult) else finish(result.steps)

    def begin_flush(self) -> None:
        if self.job is None:
            self.job = self.store.flushes.begin(sync=self.random.random() < 0.3)

    def end_flush(self) -> None:
        if self.job is not None:
            self.job.run()
            self.store.flushes.end(self.job)
            self.job = None

    def flush(self) -> None:
        self.end_flush()
        self.store.flushes.flush()

    def crash(self, *, reopen: bool = False) -> None:
        """Drop unflushed changes, then replay them from the log."""
        if self.job is not None and self.random.random() < 0.5:
            self.job.run()
        self.job = None
        self.readers.clear()
        self.store.close()
        if reopen and self.backend.capabilities.persistent:
            self.backend.close()
            self.backend = self.make_backend()
        self.store = self.open_store()
        assert self.store.revision <= self.model.revision
        for index in range(self.store.applied_index, len(self.log)):
            request, expected = self.log[index]
            assert self._apply(index + 1, request) == expected, (index, request)
        assert self.store.revision == self.model.revision
        assert self.store.compact_revision == self.model.compact_revision
        self.store.drain_events()

    def compact_physically(self) -> None:
        self.finish_readers()
        self.end_flush()
        finish_compaction(self.store)

    def readable_revision(self) -> int:
        return self.random.randint(self.model.oldest_revision, self.model.revision)

    def check_range(self, request: rpc_pb2.RangeRequest) -> None:
        expected = outcome(self.model.range, request)
        actual = outcome(kv.apply_range, self.store, request)
        if isinstance(expected, ApiError) or isinstance(actual, ApiError):
            assert actual == expected, request
        else:
            response = rpc_pb2.RangeResponse.FromString(actual.body)
            response.header.revision = actual.revision
            assert response == expected, request

    def range_reader(self, request: rpc_pb2.RangeRequest) -> Steps[None]:
        store, expected = self.store, self.model.range(request)
        expected.ClearField("header")
        with store.pin(request.revision or store.revision):
            rows: list[bytes] = []
            view = store.view(request.revision, self.random.randint(1, 3))
            more, keys = yield from read_range(
                view, kv.make_query(request), rows.extend
            )
        body = range_body(RangeResult(rows, more, keys, 0))
        assert rpc_pb2.RangeResponse.FromString(body) == expected

    def hash_reader(self) -> Steps[None]:
        revision = self.readable_revision()
        expected = self.model.hash_kv(revision, self.model.compact_revision)
        compact_revision = self.model.compact_revision
        result = yield from self.store.hash_kv_steps(revision, 3)
        # Otherwise it is a cached hash; see check_hashes.
        if result.compact_revision == compact_revision:
            assert result.hash == expected

    def start_reader(self, reader: Steps[None]) -> None:
        if advance(reader):
            self.readers.append(reader)

    def step_reader(self) -> None:
        if self.readers and not advance(reader := self.random.choice(self.readers)):
            self.readers.remove(reader)

    def finish_readers(self) -> None:
        while self.readers:
            self.step_reader()

    def check_all(self) -> None:
        """Run the expensive comparisons."""
        self.check_history()
        self.check_hashes()
        self.check_chunks(0, 3)
        self.check_chunks(self.readable_revision(), 2)
        live = self.model.now()
        for lease in self.model.leases:
            assert self.store.system.lease_exists(lease)
            keys = [key for key, kv in live.items() if kv.lease == lease]
            assert lease_keys(self.store, lease) == keys

    def check_chunks(self, revision: int, rows: int) -> None:
        """Check that a chunked range matches a single range."""
        query = all_keys(revision)
        chunks = list(self.store.range_chunks(query, rows))
        actual = [row for chunk in chunks for row in chunk.kvs]
        assert actual == self.store.range(query).kvs
        assert (chunks[-1].count, chunks[-1].more) == (len(actual), False)

    def check_history(self) -> None:
        """Check that the history, read in whole revisions, matches the model."""
        rows = [(*row[:3], row[3].SerializeToString()) for row in self.model.rows]
        assert self.drained == rows, "drained events"
        actual, next_revision = [], self.model.oldest_revision
        limit, size = self.random.choice([(1, 1), (3, 10**6), (100, 50)])
        while next_revision <= self.store.revision:
            events, resume = self.store.events(next_revision, limit, size)
            assert resume > next_revision
            actual += [(e.revision, e.sub, e.deleted, e.kv) for e in events]
            next_revision = resume
        assert actual == [row for row in rows if row[0] >= self.model.oldest_revision]

    def check_hashes(self) -> None:
        """Check HashKV at every readable revision."""
        for revision in range(self.model.oldest_revision, self.model.revision + 1):
            result = self.store.hash_kv(revision)
            compact = result.compact_revision
            if cached := compact != self.model.compact_revision:
                # A compaction's hash uses the previous compact revision.
                assert (compact, revision) in self.model.compactions
            expected = self.model.hash_kv(revision, compact, cached)
            assert result.hash == expected, (revision, compact)
            assert result.hash_revision == revision

    def check_tables(self) -> None:
        """Finish compacting, then check the backend's exact contents."""
        self.compact_physically()
        compacted = self.model.compact_revision
        rows = self.model.rows_after_compaction(compacted)
        log = {row[:3]: row[3].SerializeToString() for row in rows}
        live = self.model.now()
        replaced: dict[bytes, bytes] = {}
        versions: set[bytes] = set()
        for main, _, deleted, row in rows:
            if main > compacted:
                before = self.model.state(main - 1).get(row.key)
                if before is not None:
                    replaced[tables.put_key(main, row.key)] = before.SerializeToString()
                if deleted or not row.version & write.INDEX_MASK:
                    versions.add(tables.version_key(row.key, main))
        with self.backend.snapshot() as snapshot:
            actual = [
                pair
                for part in StoreView(snapshot).log_batches()
                for pair in part.pairs()
            ]
            assert actual == sorted(actual)
            assert {tables.split_log_key(key): row for key, row in actual} == log
        stored = contents(self.store.backend, tuple(tables.KEYSPACES))
        with self.backend.snapshot() as snapshot:
            assert not [f for part in check_view(snapshot) for f in part.findings]
        self.check_parked(live, replaced)
        assert len(stored[tables.CHANGES]) == len(log)
        assert dict(stored[tables.REPLACED]) == replaced
        assert {key for key, _ in stored[tables.VERSIONS]} == versions
        current = [(key, kv.SerializeToString()) for key, kv in live.items()]
        assert stored[tables.CURRENT] == current
        assert {key for key, _ in stored[tables.LEASE_KEY]} == {
            tables.lease_key_prefix(kv.lease) + key
            for key, kv in live.items()
            if kv.lease
        }

    def check_parked(
        self, live: dict[bytes, Any], replaced: dict[bytes, bytes]
    ) -> None:
        """Check that the engine has no row, mark or stub left over."""
        raw = contents(self.backend, (tables.CURRENT, tables.PARKED, tables.REPLACED))
        parked = {key for key, _ in raw[tables.PARKED]}
        stubs = [key for key, row in raw[tables.REPLACED] if len(row) <= CHECKSUM_BYTES]
        assert sorted(map(tables.user_key, stubs)) == sorted(parked)
        assert [key for key, _ in raw[tables.CURRENT]] == sorted([*live, *parked])
        ledger = self.store.layers.checked_view().ledger
        assert ledger.parked_rows == len(parked)
        assert ledger.value_bytes[tables.REPLACED] == sum(map(len, replaced.values()))

    def check_gets(self) -> None:
        oldest, newest = self.model.oldest_revision, self.model.revision
        for revision in {oldest, newest, self.readable_revision()}:
            state = self.model.state(revision)
            for key in KEYS:
                row = self.store.get(key, revision)
                actual = None if row is None else KeyValue.FromString(row)
                assert actual == state.get(key), (key, revision)
