"""Checks a backend against a dictionary, using random batches, scans and reopens."""

from __future__ import annotations

import gc
import warnings
from collections.abc import Iterator

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.internal.conjecture import engine
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    rule,
    run_state_machine_as_test,
)

from revstore.interfaces.backend import (
    Durability,
    Pair,
    Snapshot,
    WriteBatch,
)
from revstore_conformance.backend.harness import (
    BackendHarness,
    flatten,
    in_range,
    read_all,
    write_pairs,
)

NAMES = ("alpha", "beta")
STEMS = (b"", b"s" * 300, b"s" * 509, b"s" * 511, b"s" * 1012, b"\xff" * 600)
VIEWS_MAX = 4
SHRINK_TIMEOUT_S = 30
"""Time limit for shrinking a failure."""

Model = dict[str, dict[bytes, bytes]]

keys = st.builds(
    bytes.__add__,
    st.sampled_from(STEMS),
    st.lists(st.sampled_from((0, 1, 97, 115, 255)), max_size=3).map(bytes),
)
values = st.builds(
    bytes.__mul__, st.binary(max_size=3), st.sampled_from((1, 1, 1, 50, 3000))
)
ranges = st.tuples(keys, st.one_of(st.none(), keys))
names = st.sampled_from(NAMES)


class View:
    """A snapshot with its expected contents and its unfinished scans."""

    def __init__(self, snapshot: Snapshot, model: Model) -> None:
        self.snapshot = snapshot
        self.model = {name: dict(pairs) for name, pairs in model.items()}
        self.scans: list[tuple[Iterator[list[Pair]], list[Pair]]] = []


class BackendMachine(RuleBasedStateMachine):
    def __init__(self, harness: BackendHarness) -> None:
        super().__init__()
        self.harness = harness
        self.directory = harness.new_directory()
        self.backend = harness.open(self.directory, NAMES)
        self.model: Model = {name: {} for name in NAMES}
        self.views: list[View] = []

    @rule(
        name=names,
        delete_ranges=st.lists(ranges, max_size=2),
        deletes=st.lists(keys, max_size=4),
        puts=st.lists(st.tuples(keys, values), max_size=12),
        ordered=st.booleans(),
    )
    def write(
        self,
        name: str,
        delete_ranges: list[tuple[bytes, bytes | None]],
        deletes: list[bytes],
        puts: list[Pair],
        ordered: bool,
    ) -> None:
        """Write a batch to one keyspace, and record its put count in the other."""
        batch = WriteBatch()
        changes = batch.keyspace(name)
        changes.delete_ranges = delete_ranges
        changes.deletes = deletes
        changes.puts = sorted(puts) if ordered else puts
        other = NAMES[1 - NAMES.index(name)]
        batch.put(other, b"trace", b"%d" % len(puts))
        self.backend.write(batch, Durability.VOLATILE)
        pairs = self.model[name]
        for lo, hi in delete_ranges:
            for key, _ in in_range(pairs.items(), lo, hi):
                del pairs[key]
        for key in deletes:
            pairs.pop(key, None)
        pairs.update(changes.puts)
        self.model[other][b"trace"] = b"%d" % len(puts)

    @rule(name=names, count=st.integers(100, 400), value=values)
    def write_many(self, name: str, count: int, value: bytes) -> None:
        """Write enough rows to split pages and chunks."""
        pairs = [(b"many%04d" % (number * 7 % 1000), value) for number in range(count)]
        write_pairs(self.backend, name, pairs)
        self.model[name].update(pairs)

    @rule()
    def open_view(self) -> None:
        if len(self.views) == VIEWS_MAX:
            self.views.pop(0).snapshot.close()
        self.views.append(View(self.backend.snapshot(), self.model))

    @rule(data=st.data(), name=names, lookups=st.lists(keys, max_size=5))
    def read_view(self, data: st.DataObject, name: str, lookups: list[bytes]) -> None:
        if self.views:
            view = data.draw(st.sampled_from(self.views))
            expected = [view.model[name].get(key) for key in lookups]
            assert view.snapshot.get_many(name, lookups) == expected
            assert [view.snapshot.get(name, key) for key in lookups] == expected

    @rule(
        data=st.data(),
        name=names,
        bounds=ranges,
        reverse=st.booleans(),
        limit=st.integers(0, 5),
        chunk=st.sampled_from((1, 3, 1000)),
    )
    def start_scan(
        self,
        data: st.DataObject,
        name: str,
        bounds: tuple[bytes, bytes | None],
        reverse: bool,
        limit: int,
        chunk: int,
    ) -> None:
        if not self.views:
            return
        view = data.draw(st.sampled_from(self.views))
        expected = in_range(view.model[name].items(), *bounds)
        assert view.snapshot.count(name, *bounds) == len(expected)
        expected = (expected[::-1] if reverse else expected)[: limit or None]
        # Pass temporary objects as bounds: the backend must keep its own references.
        lo, hi = bounds
        lo, hi = bytes(bytearray(lo)), hi and bytes(bytearray(hi))
        scan = view.snapshot.scan(
            name, lo, hi, reverse=reverse, limit=limit, chunk=chunk
        )
        view.scans.append((scan, expected))

    @rule(data=st.data(), steps=st.integers(1, 4))
    def continue_scan(self, data: st.DataObject, steps: int) -> None:
        pending = [view for view in self.views if view.scans]
        if not pending:
            return
        scan, expected = data.draw(st.sampled_from(pending)).scans[-1]
        for _ in range(steps):
            rows = next(scan, [])
            assert rows == expected[: len(rows)]
            assert rows or not expected
            del expected[: len(rows)]

    @rule()
    def churn(self) -> None:
        """Overwrite freed memory, to expose dangling pointers to scan bounds."""
        garbage = [bytes((number % 256,)) * 33 for number in range(500)]
        del garbage
        gc.collect()

    @rule()
    def sync(self) -> None:
        self.backend.sync()

    @rule()
    def reopen(self) -> None:
        """Close the backend while snapshots and scans are open, and reopen it."""
        if self.harness.capabilities.persistent:
            self.backend.close()
            self.views.clear()
            self.backend = self.harness.open(self.directory, NAMES)

    @invariant()
    def matches_model(self) -> None:
        with self.backend.snapshot() as snapshot:
            for name in NAMES:
                assert read_all(snapshot, name) == sorted(self.model[name].items())

    def teardown(self) -> None:
        for view in self.views:
            for scan, expected in view.scans:
                assert flatten(scan) == expected
            view.snapshot.close()
        if self.harness.capabilities.verify:
            assert self.backend.verify() == []
        self.backend.close()


def check_against_model(harness: BackendHarness) -> None:
    """B-02, B-03, B-04, B-05, B-12: the backend behaves like a sorted dictionary."""

    class Machine(BackendMachine):
        def __init__(self) -> None:
            super().__init__(harness)

    # Hypothesis has no public setting for this, and its default is minutes.
    engine.MAX_SHRINKING_SECONDS = harness.scaled(SHRINK_TIMEOUT_S)
    options = settings(
        max_examples=harness.scaled(20),
        stateful_step_count=25,
        deadline=None,
        print_blob=True,
        suppress_health_check=list(HealthCheck),
    )
    gc.freeze()  # Keep the collections in ``churn`` from scanning the whole process.
    try:
        with warnings.catch_warnings():
            # Hypothesis looks for the owner of its own generator, which is frozen now.
            warnings.filterwarnings("ignore", "It looks like `register_random`")
            run_state_machine_as_test(Machine, settings=options)
    finally:
        gc.unfreeze()
