"""Range tombstones, deferred results and prescans are invisible to clients."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any

import pytest

from revstore.common.steps import Steps, advance, finish
from revstore.proto import rpc_pb2
from revstore_member.state.apply import comparisons, kv, txn
from revstore_member.state.apply.deferred_responses import DeferredResult
from revstore_member.state.apply.dispatch import InProgress
from revstore_member.state.mvcc import store as store_module
from revstore_member.state.mvcc.rows import system
from revstore_member.state.mvcc.writes import layers, write
from revstore_member.state.mvcc.writes.flush import FlushJob
from revstore_member.state.plans import plan_compare
from revstore_member.state.requests import Tag
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.options import WatchOptions
from revstore_member.state.watch.stream import WatchStream
from tests.support.clock import ManualClock
from tests.support.lease_keys import lease_keys
from tests.support.members.fake import FakeMember
from tests.support.members.watch_sink import Sink
from tests.support.requests.random_kv import KEYS, Generator
from tests.support.store import finish_compaction, hash_all

LEASES = (7, -3)


class MemberPair:
    """Two members fed the same input: one applies eagerly, the other defers work."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.requests = Generator(self.random)
        self.eager, self.lazy = FakeMember(), FakeMember()
        self.lazy.store.uses_range_tombstones = True
        options = WatchOptions(step_events=2, queued_events_max=40)
        self.hub = WatchHub(self.lazy.store, ManualClock(), options)
        self.checks: list[Steps[None]] = []
        self.sinks: list[tuple[Sink, Sink]] = []
        self.flush: FlushJob | None = None
        self.counts: Counter[str] = Counter()

    def apply(self, tag: Tag, request: Any) -> None:
        machine = self.lazy.machine
        outcome = machine.begin(tag, request, None)
        while isinstance(outcome, InProgress):
            self.random.choice([self.read, self.resume])()
            outcome = machine.resume(outcome)
        expected = self.eager.machine.apply(tag, request, None)
        if isinstance(outcome, DeferredResult):
            self.counts["deferred"] += 1
            self.expect(outcome.steps, expected)
        else:
            assert outcome == expected, request
        self.counts["overtaken"] += self.lazy.store.expanding
        self.eager.hub.notify(self.eager.store.drain_events())
        self.hub.notify(self.lazy.store.drain_events())

    def expect(self, steps: Steps[Any], expected: object) -> None:
        def check() -> Steps[None]:
            assert (yield from steps) == expected

        self.checks.append(check())

    def write(self) -> None:
        requests, revision = self.requests, self.eager.store.revision
        lease = self.random.choice(LEASES)
        leased_puts = requests.puts()
        for op in leased_puts.success:
            op.request_put.lease = lease
        range_delete = requests.delete()
        range_delete.range_end = b"\0"
        # Unvalidated, like some transactions in etcd's log.
        mixed_txn = requests.any_txn(revision)
        for _ in range(2):
            position = self.random.randint(0, len(mixed_txn.success))
            mixed_txn.success.insert(
                position, rpc_pb2.RequestOp(request_delete_range=range_delete)
            )
            range_delete.key = requests.key()
        choices: list[tuple[Tag, Any]] = [
            (Tag.PUT, requests.put()),
            (Tag.DELETE_RANGE, range_delete),
            (Tag.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease)),
            *[(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=9))] * 2,
            *[
                (Tag.TXN, t)
                for t in (leased_puts, leased_puts, mixed_txn, requests.txn(revision))
            ],
            (Tag.TXN, requests.puts()),
        ]
        self.apply(*self.random.choice(choices))

    def compact(self) -> None:
        request = rpc_pb2.CompactionRequest(revision=self.eager.store.revision)
        self.apply(Tag.COMPACTION, request)

    def revision(self) -> int:
        store = self.eager.store
        oldest = max(1, store.compact_revision, store.revision - 8)
        return self.random.choice([0, self.random.randint(oldest, store.revision)])

    def read(self) -> None:
        eager, lazy, revision = self.eager.store, self.lazy.store, self.revision()
        request = self.requests.range(revision)
        assert kv.apply_range(lazy, request) == kv.apply_range(eager, request)
        for key in KEYS:
            assert lazy.get(key, revision) == eager.get(key, revision)
        for lease in LEASES:
            assert lease_keys(lazy, lease) == lease_keys(eager, lease)

    def observe(self) -> None:
        """Start a hash and a watch."""
        revision = self.revision()
        steps = self.lazy.store.hash_kv_steps(revision)
        self.expect(steps, self.eager.store.hash_kv(revision))
        create = rpc_pb2.WatchCreateRequest(
            key=self.requests.key(),
            range_end=b"\0",
            start_revision=revision,
            prev_kv=self.random.random() < 0.5,
        )
        self.sinks.append((Sink(), Sink()))
        for hub, sink in zip((self.eager.hub, self.hub), self.sinks[-1], strict=True):
            WatchStream(hub, sink).create(create)

    def resume(self) -> bool:
        """Run one step of all deferred work; return True if any remains."""
        store = self.lazy.store
        store.expand_step()
        store.compaction_step()
        self.hub.notify(store.drain_events())
        self.checks = [
            c for c in self.checks if self.random.random() < 0.8 or advance(c)
        ]
        watching = self.hub.step() | self.eager.hub.step()
        return watching or store.expanding or bool(self.checks)

    def begin_or_end_flush(self) -> None:
        job, self.flush = self.flush, None
        if job is None:
            self.flush = self.lazy.store.flushes.begin()
        else:
            job.run()
            self.lazy.store.flushes.end(job)

    def finish(self) -> None:
        while self.resume():
            pass
        if self.flush:
            self.begin_or_end_flush()
        finish_compaction(self.eager.store)
        finish_compaction(self.lazy.store)


@pytest.mark.slow
@pytest.mark.sample("[0-3]-*")
@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("seed", range(12))
def test_deferred_work(
    seed: int, compacts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both members have the same responses, reads, hashes, events and stored rows."""
    for module in (layers, store_module, system, write):
        monkeypatch.setattr(module, "PAGE_ROWS", 2)
    monkeypatch.setattr(write, "BLOCK_ROWS", 2)
    monkeypatch.setattr(write, "INDEX_MASK", 1)
    monkeypatch.setattr(txn, "YIELD_AFTER_ROWS", 2)
    pair = MemberPair(seed)
    rare_action = pair.compact if compacts else pair.observe
    actions = [pair.write, pair.resume, pair.read, pair.begin_or_end_flush, rare_action]
    for action in pair.random.choices(actions, [30, 30, 15, 10, 2], k=800):
        action()
    pair.finish()
    assert hash_all(pair.lazy.store) == hash_all(pair.eager.store)
    for sinks in pair.sinks:
        expected, actual = ([e for r in s.take() for e in r.events] for s in sinks)
        assert actual == expected
    assert min(pair.counts["deferred"], pair.counts["overtaken"]) > 5


@pytest.mark.parametrize("seed", range(4))
def test_prescans_agree_with_scans(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A prescan stays valid across writes, range tombstones and compactions."""
    monkeypatch.setattr(write, "PAGE_ROWS", 2)
    monkeypatch.setattr(comparisons, "_RESCAN_THRESHOLDS", (4, 1000))
    random, member = Random(seed), FakeMember()
    requests, store, machine = Generator(random), member.store, member.machine
    store.uses_range_tombstones = True
    decisions: Counter[bool | None] = Counter()
    for _ in range(100):
        compares = [requests.compare() for _ in range(40)]
        outer = rpc_pb2.TxnRequest()
        inner = outer.failure.add().request_txn if seed % 2 else outer
        inner.compare.extend(compares)
        assert comparisons.compares_ranges(outer)
        finish(machine.prescans.scan(outer, store.begin_read()))
        for _ in range(random.randrange(4)):
            machine.apply(Tag.TXN, requests.puts(), None)
            machine.apply(Tag.TXN, requests.any_txn(store.revision), None)
        if random.random() < 0.1:
            request = rpc_pb2.CompactionRequest(revision=store.revision)
            machine.apply(Tag.COMPACTION, request, None)
        if random.random() < 0.5:
            store.flushes.flush()
        for compare in map(plan_compare, compares):
            decision = finish(machine.prescans.decide(store.view(), compare))
            expected = finish(comparisons.all_hold(store.view(), [compare]))
            assert decision in (None, expected)
            decisions[decision] += 1
    assert min(decisions[True], decisions[False]) > 20
