"""An earlier scan never changes the result of a comparison."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
from tests.api.member import FakeMember
from tests.mvcc.generate import Generator

from revstore.common.steps import finish
from revstore.proto import rpc_pb2
from revstore.requests import Tag
from revstore.state.apply import comparisons
from revstore.state.mvcc import write


@pytest.mark.parametrize("seed", range(4))
def test_prescans_agree_with_scans(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any writes, range tombstones, flushes and compactions may follow the scan."""
    monkeypatch.setattr(write, "PAGE_ROWS", 2)
    monkeypatch.setattr(comparisons, "_CHANGES_LIMITS", (4, 1000))
    random, member = Random(seed), FakeMember()
    requests, store, machine = Generator(random), member.store, member.machine
    store.uses_range_tombstones = True
    decisions: Counter[bool | None] = Counter()
    for _ in range(100):
        compares = [requests.compare() for _ in range(40)]
        finish(machine.prescans.scan(compares, store.begin_read()))
        for _ in range(random.randrange(4)):
            machine.apply(Tag.TXN, requests.puts(), None)
            machine.apply(Tag.TXN, requests.any_txn(store.revision), None)
        if random.random() < 0.1:
            request = rpc_pb2.CompactionRequest(revision=store.revision)
            machine.apply(Tag.COMPACTION, request, None)
        if random.random() < 0.5:
            store.flush()
        for compare in compares:
            decision = finish(machine.prescans.decide(store.view(), compare))
            assert decision in (
                None,
                finish(comparisons.all_hold(store.view(), [compare])),
            )
            decisions[decision] += 1
    assert min(decisions[True], decisions[False]) > 20
    member.close()
