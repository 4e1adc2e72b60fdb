"""Backend checks for writing, opening and closing."""

from __future__ import annotations

import random
from functools import partial
from itertools import combinations, product

import pytest

from revstore.errors import LockedError, StorageError, UsageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    Backend,
    Durability,
    WriteBatch,
)
from revstore_conformance.backend import child
from revstore_conformance.backend.harness import (
    KEYSPACES,
    MIB,
    BackendHarness,
    contents,
    expect_errors,
    flatten,
    in_range,
    numbered_rows,
    read_all,
    read_calls,
    write,
    write_calls,
    write_pairs,
)


def check_batch_is_atomic_across_keyspaces(backend: Backend) -> None:
    """B-01, B-05: a batch appears in all keyspaces, but not in older snapshots."""
    before = backend.snapshot()
    batch = WriteBatch()
    for name in KEYSPACES:
        batch.put(name, b"key", name.encode())
    backend.write(batch, Durability.VOLATILE)
    with backend.snapshot() as after:
        for name in KEYSPACES:
            assert before.get(name, b"key") is None
            assert after.get(name, b"key") == name.encode()
    before.close()


def check_rejected_batch_has_no_effect(backend: Backend) -> None:
    """B-01, B-03: a batch that exceeds a limit is rejected as a whole."""
    too_long = bytes(KEY_BYTES_MAX + 1)
    too_large = bytes(VALUE_BYTES_MAX + 1)
    invalid_puts = (
        ("nowhere", b"key", b"value"),
        ("gamma", too_long, b"value"),
        ("gamma", b"key", too_large),
    )
    for name, key, value in invalid_puts:
        batch = WriteBatch()
        batch.put("alpha", b"good", b"value")
        batch.put(name, key, value)
        with pytest.raises(UsageError):
            backend.write(batch, Durability.VOLATILE)
    with pytest.raises(UsageError):
        write(backend, deletes=[too_long])
    assert contents(backend) == {name: [] for name in KEYSPACES}
    write(backend, [(b"good", b"value")])
    assert contents(backend)["alpha"] == [(b"good", b"value")]


def check_order_within_a_batch(backend: Backend) -> None:
    """B-02: range deletes apply first, then deletes, then puts in order."""
    write(backend, [(b"a", b"0"), (b"b", b"0"), (b"c", b"0")])
    puts = [(b"b", b"1"), (b"a", b"1"), (b"b", b"2")]
    write(backend, puts, deletes=[b"a", b"absent"], delete_ranges=[(b"b", None)])
    assert contents(backend)["alpha"] == [(b"a", b"1"), (b"b", b"2")]


def check_order_with_a_large_range(backend: Backend) -> None:
    """B-02: a put survives a large range delete in the same batch."""
    rows = numbered_rows(3000, b"old")
    write(backend, rows, keyspaces=["alpha", "beta"])
    ranges = [(b"0010", b"2990"), (b"5", b"4"), (b"0000", b"0000")]
    write(backend, [(b"1500", b"new")], delete_ranges=ranges)
    assert contents(backend)["alpha"] == [*rows[:10], (b"1500", b"new"), *rows[2990:]]
    assert contents(backend)["beta"] == rows
    write(backend, [(b"", b"empty")], delete_ranges=[(b"", None)])
    assert contents(backend)["alpha"] == [(b"", b"empty")]
    assert contents(backend)["beta"] == rows


def check_every_pair_of_ranges(backend: Backend) -> None:
    """B-02: two range deletes in a batch may touch, overlap or nest, in either order.

    Usual cause: ranges are merged wrongly, or share a cursor that a delete has moved.
    """
    rows = numbered_rows(4)
    ranges = list(combinations([*(key for key, _ in rows), None], 2))
    for pair in product(ranges, repeat=2):
        bounds = [(lo or b"", hi) for lo, hi in pair]
        write(backend, rows)
        write(backend, delete_ranges=bounds)
        deleted = [row for lo, hi in bounds for row in in_range(rows, lo, hi)]
        expected = [row for row in rows if row not in deleted]
        assert contents(backend, ("alpha",)) == {"alpha": expected}, bounds


def check_closed_backend(backend: Backend) -> None:
    """B-09: after ``close``, every call raises StorageError, even on open snapshots."""
    write(backend, numbered_rows(50))
    with backend.snapshot() as snapshot:
        scan = snapshot.scan("alpha", b"", None, chunk=2)
        next(scan)
        backend.close()
        backend.close()
        expect_errors(StorageError, **write_calls(backend), stats=backend.stats)
        expect_errors(StorageError, compact=lambda: list(backend.compact()))
        expect_errors(StorageError, **read_calls(snapshot), next=scan.__next__)


def check_first_call_after_close(harness: BackendHarness) -> None:
    """B-09: each call notices by itself that the backend is closed."""
    for name in (
        "write",
        "sync",
        "snapshot",
        "stats",
        "compact",
        "verify",
        "checkpoint",
    ):
        backend = harness.open(harness.new_directory())
        backend.close()
        calls = write_calls(backend) | {"stats": backend.stats}
        calls["compact"] = partial(_compact, backend)
        if harness.capabilities.verify:
            calls["verify"] = backend.verify
        if harness.capabilities.checkpoint:
            calls["checkpoint"] = partial(
                backend.checkpoint, harness.new_directory() / "copy"
            )
        if name in calls:
            expect_errors(StorageError, **{name: calls[name]})


def check_closed_snapshot(backend: Backend) -> None:
    """B-09: a closed snapshot raises StorageError, and the backend keeps working."""
    write(backend, numbered_rows(50))
    with backend.snapshot() as snapshot:
        scan = snapshot.scan("alpha", b"", None, chunk=2)
        next(scan)
    expect_errors(StorageError, **read_calls(snapshot), next=scan.__next__)
    assert len(contents(backend)["alpha"]) == 50


def check_reopen(harness: BackendHarness) -> None:
    """B-06: closing and reopening preserves all data; keyspaces can be added."""
    harness.require(harness.capabilities.persistent, "not persistent")
    directory = harness.new_directory()
    backend = harness.open(directory)
    pairs = [(b"%03d" % number, b"v" * number) for number in range(200)]
    write(backend, pairs, keyspaces=KEYSPACES)
    snapshot = backend.snapshot()
    scan = snapshot.scan("alpha", b"", None, chunk=3)
    next(scan)
    backend.close()
    backend = harness.open(directory, ("delta", *reversed(KEYSPACES)))
    assert contents(backend) == dict.fromkeys(KEYSPACES, pairs)
    assert contents(backend, ("delta",)) == {"delta": []}
    backend.close()


def check_second_open_is_rejected(harness: BackendHarness) -> None:
    """B-10: opening a directory that is already open raises LockedError."""
    harness.require(harness.capabilities.persistent, "not persistent")
    directory = harness.new_directory()
    backend = harness.open(directory)
    write(backend, [(b"k", b"v")])
    with pytest.raises(LockedError):
        harness.open(directory)
    harness.run_child((child.open_locked,), directory)
    assert contents(backend)["alpha"] == [(b"k", b"v")]
    backend.close()
    backend = harness.open(directory)
    assert contents(backend)["alpha"] == [(b"k", b"v")]
    backend.close()


def check_failed_write_poisons(harness: BackendHarness) -> None:
    """B-11: once a write fails on a full disk, later calls fail too."""
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.run_child((child.fill_disk,), harness.new_directory())


def check_puts_in_any_order(backend: Backend) -> None:
    """B-12: every put is stored, regardless of key order or existing keys.

    LMDB's append mode silently drops a key that is out of order.
    """
    long_key = b"m" * 600
    cases: tuple[tuple[bytes, ...], ...] = (
        (b"a", b"b", b"c"),
        (b"c", b"b", b"a"),
        (b"d", b"d", b"e"),
        (b"x", b"a1", b"y"),
        (b"", b"b"),
        (b"z", long_key, long_key + b"1", b"zz"),
        (b"zzz", b"zzzz"),
        (b"zzz", b"zzzzz"),
        (),
    )
    model: dict[bytes, bytes] = {}
    for number, keys in enumerate(cases):
        puts = [(key, b"%d.%d" % (number, n)) for n, key in enumerate(keys)]
        model.update(puts)
        write(backend, puts)
        assert contents(backend)["alpha"] == sorted(model.items())


def check_fork(harness: BackendHarness) -> None:
    """B-13: calls from a forked child are rejected without affecting the parent."""
    harness.run_child((child.fork,), harness.new_directory())


def check_growth_with_open_snapshots(backend: Backend, harness: BackendHarness) -> None:
    """B-14: the store can grow to many times its size while snapshots are open."""
    rng = random.Random(harness.seed)
    rows = [(b"%03d" % number, rng.randbytes(MIB // 4)) for number in range(64)]
    views = []
    for number, row in enumerate(rows):
        write(backend, [row])
        if number % 16 == 8:
            snapshot = backend.snapshot()
            scan = snapshot.scan("alpha", b"", None, chunk=2)
            views.append((snapshot, next(scan), scan, rows[: number + 1]))
    assert contents(backend)["alpha"] == rows
    for snapshot, first_chunk, scan, expected in views:
        assert first_chunk + flatten(scan) == expected
        assert read_all(snapshot, "alpha") == expected
        snapshot.close()
    stats = backend.stats()
    assert stats.size_bytes >= MIB
    assert 0 <= stats.size_in_use_bytes <= stats.size_bytes


def check_undeclared_durability_is_rejected(
    backend: Backend, harness: BackendHarness
) -> None:
    """B-06, B-07: durability levels above ``durability_max`` are rejected."""
    for level in Durability:
        if level <= harness.capabilities.durability_max:
            write(backend, [(b"%d" % level, b"v")], durability=level)
            backend.sync()
        else:
            with pytest.raises(UsageError):
                write(backend, [(b"%d" % level, b"v")], durability=level)
    assert len(contents(backend)["alpha"]) == harness.capabilities.durability_max + 1


def check_checkpoint(backend: Backend, harness: BackendHarness) -> None:
    """B-20: a checkpoint is a point-in-time copy, or is rejected if unsupported."""
    target = harness.new_directory() / "copy"
    write_pairs(backend, "beta", [(b"k" * 700, b"v"), (b"", b"e")])
    if not harness.capabilities.checkpoint:
        with pytest.raises(UsageError):
            backend.checkpoint(target)
        return
    harness.require_files()
    expected = contents(backend)
    backend.checkpoint(target)
    write_pairs(backend, "beta", [(b"later", b"v")])
    with pytest.raises(UsageError):
        backend.checkpoint(target)
    backend.close()
    assert [path.name for path in target.parent.iterdir()] == ["copy"], "see B-18"
    copy = harness.open(target)
    assert contents(copy) == expected
    write_pairs(copy, "beta", [(b"more", b"v")])
    copy.close()


def check_verify_and_compact(backend: Backend, harness: BackendHarness) -> None:
    """B-21: ``verify`` accepts an intact store, and ``compact`` keeps all data."""
    rows = numbered_rows(3000, b"v" * 300)
    write(backend, rows)
    write(backend, delete_ranges=[(b"0100", b"2900")])
    expected = rows[:100] + rows[2900:]
    for number, _ in enumerate(backend.compact()):
        # Writes are allowed between steps.
        row = (b"x%05d" % number, b"new")
        write(backend, [row])
        expected.append(row)
    assert contents(backend)["alpha"] == expected
    if harness.capabilities.verify:
        assert backend.verify() == []
    else:
        with pytest.raises(UsageError):
            backend.verify()


def _compact(backend: Backend) -> None:
    list(backend.compact())
