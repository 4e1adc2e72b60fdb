"""Runs a store alongside its model, comparing responses and replaying after crashes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.mvcc.model import Model

from revstore.common.steps import Steps, finish
from revstore.errors import ApiError
from revstore.hookspecs import BackendPlugin
from revstore.interfaces.backend import Backend
from revstore.proto import rpc_pb2
from revstore.proto.kv_pb2 import KeyValue
from revstore.state.apply import kv, txn
from revstore.state.apply.responses import Applied
from revstore.state.mvcc import write
from revstore.state.mvcc.flush import FlushJob
from revstore.state.mvcc.hashing import HashJob
from revstore.state.mvcc.options import StoreOptions
from revstore.state.mvcc.query import RangeQuery, RangeResult, range_body
from revstore.state.mvcc.ranges import read_range
from revstore.state.mvcc.records import key_of
from revstore.state.mvcc.store import Store
from revstore.state.mvcc.tables import (
    CHANGES,
    CURRENT,
    KEYSPACES,
    LEASE,
    LEASE_KEY,
    REPLACED,
    VERSIONS,
    lease_key_prefix,
    put_key,
    split_log_key,
    version_key,
)
from revstore.state.mvcc.transfer import StoreView
from revstore.types import ApplyResult

Outcome = tuple[int, bytes] | ApiError
Entry = tuple[str, Any]

ALL = RangeQuery(b"\x00", b"\x00")
OPTIONS = StoreOptions(compaction_batch_limit=7)


def open_backend(name: str, directory: Path) -> Backend:
    """A shipped backend by name."""
    module = __import__(f"revstore_{name}.plugin", fromlist=["plugin"])
    plugins: list[BackendPlugin] = []
    module.revstore_register_backend(plugins.append)
    return plugins[0].factory(directory, KEYSPACES, plugins[0].options())


class Harness:
    """Feeds the same entries to the store and the model."""

    def __init__(
        self,
        make: Callable[[], Backend],
        random: Random,
        options: StoreOptions = OPTIONS,
    ) -> None:
        self.make = make
        self.random = random
        self.options = options
        self.backend = make()
        self.store = Store(self.backend, options)
        self.model = Model()
        self.entries: list[Entry] = []
        self.outcomes: list[Outcome] = []
        self.job: FlushJob | None = None
        self.drained: list[tuple[int, int, bool, bytes]] = []
        self.readers: list[tuple[Steps[bytes], rpc_pb2.RangeResponse]] = []
        """Ranges in progress, with their expected results."""
        self.jobs: list[tuple[HashJob, int]] = []
        """Hashes in progress, with their expected results."""

    def close(self) -> None:
        self.readers.clear()
        self.jobs.clear()
        self.store.close()
        self.backend.close()

    # Entries

    def apply(self, kind: str, request: Any) -> Outcome:
        """Apply an entry to both and compare the responses."""
        entry = (kind, request)
        self.entries.append(entry)
        expected = self._expected(entry)
        got = self._apply(len(self.entries), entry)
        self.outcomes.append(got)
        if isinstance(expected, ApiError) or isinstance(got, ApiError):
            assert got == expected, (entry, got, expected)
        else:
            response = type(expected[1]).FromString(got[1])
            expected[1].ClearField("header")
            assert (got[0], response) == expected, (entry, got[0], response, expected)
        assert self.store.revision == self.model.revision
        self._drain()
        return got

    def _apply(self, index: int, entry: Entry) -> Outcome:
        kind, request = entry
        store = self.store
        functions: dict[str, Callable[[Store, Any], Any]] = {
            "put": kv.apply_put,
            "delete": kv.apply_delete_range,
            "txn": txn.apply_txn,
            "compact": kv.apply_compaction,
        }
        try:
            if kind == "grant":
                store.system_put(LEASE, lease_key_prefix(request), b"granted")
                return store.revision, b""
            result = functions[kind](store, request)
            if not isinstance(result, ApplyResult):
                result = self._apply_in_steps(result)
            return result.revision, result.body
        except ApiError as exc:
            return exc
        finally:
            store.set_applied(index, 1)

    def _apply_in_steps(self, steps: Steps[Applied]) -> ApplyResult:
        """Between steps, reads see the old state and nothing is flushed."""
        store = self.store
        before = store.range(ALL)
        leases = {lease: store.lease_keys(lease) for lease in self.model.leases}
        # These exist during replay.
        store.drain_events()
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
                    assert store.get(key_of(row)) == row
                for lease, keys in leases.items():
                    assert store.lease_keys(lease) == keys
                assert store.begin_flush() is None
                assert store.drain_events() == []
        finally:
            store.half_applied = False
        return result if isinstance(result, ApplyResult) else finish(result.steps)

    def _expected(self, entry: Entry) -> tuple[int, Any] | ApiError:
        kind, request = entry
        model = self.model
        try:
            if kind == "grant":
                model.leases.add(request)
                return model.revision, rpc_pb2.LeaseGrantResponse()
            if kind == "compact":
                model.compact(request.revision)
                return model.revision, rpc_pb2.CompactionResponse()
            if kind == "put":
                model.check_put(request)
            function = {"put": model.put, "delete": model.delete, "txn": model.txn}
            response: Any = function[kind](request)  # type: ignore[operator]  # by kind
            return model.commit(), response
        except ApiError as exc:
            return exc

    def _drain(self) -> None:
        self.drained += [
            (event.revision, event.sub, event.deleted, event.kv)
            for event in self.store.drain_events()
        ]

    # Store lifecycle

    def begin_flush(self) -> None:
        if self.job is None:
            self.job = self.store.begin_flush(sync=self.random.random() < 0.3)

    def end_flush(self) -> None:
        if self.job is not None:
            self.job.run()
            self.store.end_flush(self.job)
            self.job = None

    def flush(self) -> None:
        self.end_flush()
        self.store.flush()

    def crash(self, *, reopen: bool = False) -> None:
        """Drop unflushed changes, then replay them from the log."""
        if self.job is not None and self.random.random() < 0.5:
            self.job.run()
        self.job = None
        self.readers.clear()
        self.jobs.clear()
        self.store.close()
        if reopen and self.backend.capabilities.persistent:
            self.backend.close()
            self.backend = self.make()
        self.store = Store(self.backend, self.options)
        assert self.store.revision <= self.model.revision
        for index in range(self.store.applied_index, len(self.entries)):
            again = self._apply(index + 1, self.entries[index])
            assert again == self.outcomes[index], (index, self.entries[index])
        assert self.store.revision == self.model.revision
        assert self.store.compact_revision == self.model.compact_revision
        self.store.drain_events()

    def compact_physically(self) -> None:
        """Do all pending compaction."""
        self.finish_readers()
        self.end_flush()
        for _ in range(10_000):
            if not self.store.compaction_pending():
                break
            if not self.store.compaction_step():
                self.store.flush()
        assert not self.store.compaction_pending()
        self.store.flush()

    # Checks

    def read(self, request: rpc_pb2.RangeRequest) -> None:
        """Compare a range."""
        expected: rpc_pb2.RangeResponse | ApiError
        try:
            expected = self.model.range(request)
        except ApiError as exc:
            expected = exc
        if isinstance(expected, ApiError):
            with pytest.raises(ApiError) as caught:
                kv.apply_range(self.store, request)
            assert caught.value == expected
            return
        head = expected.header.revision
        expected.ClearField("header")
        result = kv.apply_range(self.store, request)
        assert rpc_pb2.RangeResponse.FromString(result.body) == expected, request
        assert result.revision == head

    def start_reader(self, request: rpc_pb2.RangeRequest) -> None:
        """Start a range that runs in small steps, interleaved with other operations."""
        try:
            expected = self.model.range(request)
        except ApiError:
            return
        expected.ClearField("header")
        steps = self._steps(request, page_rows=self.random.randint(1, 3))
        self.readers.append((steps, expected))
        self.step_reader(-1)

    def _steps(self, request: rpc_pb2.RangeRequest, page_rows: int) -> Steps[bytes]:
        """The steps of a range; the result is its body."""
        store = self.store
        with store.pin(request.revision if request.revision > 0 else store.revision):
            rows: list[bytes] = []
            view = store.view(request.revision, page_rows)
            more, keys = yield from read_range(view, kv.query_of(request), rows.extend)
        return range_body(RangeResult(rows, more, keys, 0))

    def step_reader(self, number: int | None = None) -> None:
        """Advance one of the ranges in progress."""
        if self.readers:
            if number is None:
                number = self.random.randrange(len(self.readers))
            steps, expected = reader = self.readers[number]
            body: bytes | None = None
            try:
                next(steps)
            except StopIteration as end:
                body = end.value
            if body is not None:
                assert rpc_pb2.RangeResponse.FromString(body) == expected
                self.readers.remove(reader)

    def start_job(self) -> None:
        """Start a hash that is interleaved with other operations."""
        first = max(self.model.compact_revision, 1)
        revision = self.random.randint(first, self.model.revision)
        job = self.store.hash_kv_job(revision)
        if job.step(3):
            return
        expected = self.model.hash_kv(revision, self.model.compact_revision)
        self.jobs.append((job, expected))

    def step_job(self) -> None:
        """Advance one of the hashes in progress."""
        if self.jobs:
            job, expected = entry = self.random.choice(self.jobs)
            if job.step(3):
                assert job.result.hash == expected
                self.jobs.remove(entry)

    def finish_readers(self) -> None:
        """End everything that is in progress."""
        while self.readers:
            self.step_reader()
        while self.jobs:
            self.step_job()

    def check_chunks(self, revision: int, rows: int) -> None:
        """Check that a chunked range matches a single range."""
        query = RangeQuery(b"\x00", b"\x00", revision=revision)
        got: list[bytes] = []
        for chunk in self.store.range_chunks(query, rows):
            got += chunk.kvs
        assert got == self.store.range(query).kvs
        assert chunk.count == len(got)
        assert not chunk.more

    def check_history(self) -> None:
        """Check that the history, read in whole revisions, matches the model."""
        first = max(self.model.compact_revision, 1)
        rows = [(*row[:3], row[3].SerializeToString()) for row in self.model.events(1)]
        assert self.drained == rows, "drained events"
        wanted = [row for row in rows if row[0] >= first]
        got = []
        following = first
        limit, size = self.random.choice([(1, 1), (3, 10**6), (100, 50)])
        while following <= self.store.revision:
            events, resume = self.store.events(following, limit, size)
            assert resume > following
            got += [(e.revision, e.sub, e.deleted, e.kv) for e in events]
            following = resume
        assert got == wanted

    def check_hashes(self) -> None:
        """HashKV at every readable revision."""
        for revision in range(self.model.compact_revision, self.model.revision + 1):
            if revision <= 0:
                continue
            result = self.store.hash_kv(revision)
            compact = self.model.compact_revision
            cached = result.compact_revision != compact
            if cached:
                # A compaction's hash uses the previous compact revision.
                compact = result.compact_revision
                assert (compact, revision) in self.model.compactions
            expected = self.model.hash_kv(revision, compact, cached)
            assert result.hash == expected, (revision, compact)
            assert result.hash_revision == revision

    def check_tables(self) -> None:
        """The backend holds exactly what the model calls for, each value once.

        Only right after a flush and with no compaction pending.
        """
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
                    row_key = put_key(main, row.key)
                    replaced[row_key] = before.SerializeToString()
                if deleted or not row.version & write.INDEX_MASK:
                    versions.add(version_key(row.key, main))
        with self.backend.snapshot() as snapshot:

            def table(name: str) -> dict[bytes, bytes]:
                return dict(p for part in snapshot.scan(name, b"", None) for p in part)

            actual = [pair for part in StoreView(snapshot).log_rows() for pair in part]
            assert actual == sorted(actual)
            assert {split_log_key(key): row for key, row in actual} == log
            assert len(table(CHANGES)) == len(log)
            assert table(REPLACED) == replaced
            assert set(table(VERSIONS)) == versions
            current = {key: kv.SerializeToString() for key, kv in live.items()}
            assert table(CURRENT) == current
            leases = {
                lease_key_prefix(kv.lease) + key for key, kv in live.items() if kv.lease
            }
            assert set(table(LEASE_KEY)) == leases

    def check_leases(self) -> None:
        """Check each lease's sorted keys."""
        live = self.model.now()
        for lease in self.model.leases:
            assert self.store.lease_exists(lease)
            keys = [key for key, kv in live.items() if kv.lease == lease]
            assert self.store.lease_keys(lease) == keys

    def check_gets(self, keys: list[bytes]) -> None:
        """Single rows at readable revisions."""
        head = self.model.revision
        first = max(self.model.compact_revision, 1)
        for revision in {first, head, self.random.randint(first, head)}:
            state = self.model.state(revision)
            for key in keys:
                row = self.store.get(key, revision)
                actual = None if row is None else KeyValue.FromString(row)
                assert actual == state.get(key), (key, revision)
