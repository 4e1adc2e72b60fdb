"""Backend checks for ordering, scans and snapshots."""

from __future__ import annotations

import gc
from contextlib import ExitStack
from itertools import product

from revstore.errors import UsageError
from revstore.interfaces.backend import (
    VALUE_BYTES_MAX,
    Backend,
    Pair,
    Snapshot,
)
from revstore_conformance.backend.harness import (
    KEYSPACES,
    BackendHarness,
    contents,
    expect_errors,
    flatten,
    in_range,
    numbered_rows,
    read_all,
    read_calls,
    write,
    write_pairs,
)


def check_bytes_sort_unsigned(backend: Backend) -> None:
    """B-03: keys sort as unsigned bytes, and a prefix sorts first."""
    keys = [b"", b"\x00", b"\x00\x00", b"\x00\x01", b"\x01", b"a", b"a\x00", b"a\xff"]
    keys += [b"b", b"\x7f", b"\x80", b"\xfe\xff", b"\xff", b"\xff\x00", b"\xff\xff"]
    write_pairs(backend, "beta", [(key, b"=" + key) for key in reversed(keys)])
    with backend.snapshot() as snapshot:
        assert [key for key, _ in read_all(snapshot, "beta")] == keys
        assert snapshot.get("beta", b"") == b"="
        assert read_all(snapshot, "alpha") == []
        assert read_all(snapshot, "gamma") == []
        assert read_all(snapshot, "gamma", reverse=True) == []


def check_large_values(backend: Backend, harness: BackendHarness) -> None:
    """B-03: empty and maximum-size values round-trip unchanged."""
    large = b"x" * (harness.scaled(VALUE_BYTES_MAX) - 1) + b"y"
    write(backend, [(b"empty", b""), (b"large", large)])
    with backend.snapshot() as snapshot:
        assert snapshot.get("alpha", b"empty") == b""
        assert snapshot.get("alpha", b"large") == large
        assert read_all(snapshot, "alpha", b"empty", b"f") == [(b"empty", b"")]


def check_every_small_range(backend: Backend) -> None:
    """B-04: all combinations of bounds, direction and limit return the right rows."""
    alphabet = (b"", b"\x00", b"a", b"a\x00", b"ab", b"b", b"\xff", b"\xff\xff")
    pairs = [(key, b"v" + key) for key in alphabet[::2]]
    write(backend, pairs)
    write_pairs(backend, "beta", [(key, b"other") for key in alphabet])
    with backend.snapshot() as snapshot:
        for lo, hi, limit in product(alphabet, (*alphabet, None), (0, 1, 2)):
            expected, end = in_range(pairs, lo, hi), limit or None
            assert snapshot.count("alpha", lo, hi) == len(expected)
            assert _count_in_steps(snapshot, lo, hi) == len(expected)
            assert read_all(snapshot, "alpha", lo, hi, limit=limit) == expected[:end]
            chunks = snapshot.scan_values("alpha", lo, hi, limit=limit)
            values = [value for _, chunk in chunks for value in chunk]
            assert values == [value for _, value in expected[:end]]
            rows = read_all(snapshot, "alpha", lo, hi, limit=limit, reverse=True)
            assert rows == expected[::-1][:end]


def check_scan_chunks(backend: Backend) -> None:
    """B-04: scans return chunks of 1 to ``chunk`` rows, and can be interleaved."""
    rows = [(b"%06d" % number, b"%d" % number) for number in range(2500)]
    write(backend, rows)
    with backend.snapshot() as snapshot:
        for chunk in (1, 7, 1000):
            chunks = list(snapshot.scan("alpha", b"", b"001001", chunk=chunk))
            assert all(0 < len(rows_read) <= chunk for rows_read in chunks)
            assert flatten(chunks) == rows[:1001]
            values = snapshot.scan_values("alpha", b"", b"001001", chunk=chunk)
            expected = [(part[-1][0], [value for _, value in part]) for part in chunks]
            assert [next(values) for _ in expected[:-1]] == expected[:-1]
            other = snapshot.scan_values("alpha", b"002", None, limit=3)
            assert list(other) == [(b"002002", [b"2000", b"2001", b"2002"])]
            assert list(values) == expected[-1:]
        assert max(map(len, snapshot.scan("alpha", b"", None))) <= 1000, "the default"
        forward = snapshot.scan("alpha", b"", None, chunk=10)
        backward = snapshot.scan("alpha", b"", None, chunk=7, reverse=True)
        merged: tuple[list[Pair], list[Pair]] = ([], [])
        for _ in range(50):
            merged[0].extend(next(forward))
            merged[1].extend(next(backward))
            assert snapshot.get("alpha", b"001234") == b"1234"
        assert merged[0] == rows[: len(merged[0])]
        assert merged[1] == rows[::-1][: len(merged[1])]
        del forward, backward
        gc.collect()
        assert read_all(snapshot, "alpha") == rows


def check_scan_keeps_its_bounds(backend: Backend) -> None:
    """B-04: a scan stops at its bound, even if the caller has freed the bound object.

    rocksdict 0.3.29 freed an upper bound that RocksDB was still using, so scans
    continued beyond it.
    """
    rows = [(b"%06d" % number, b"v") for number in range(1000)]
    write(backend, rows)
    with backend.snapshot() as snapshot:
        for number in range(0, 900, 9):
            scan = snapshot.scan(
                "alpha", b"%06d" % number, b"%06d" % (number + 50), chunk=9
            )
            churn = [b"%06d" % (999 - other) for other in range(200)]
            gc.collect(0)
            assert flatten(scan) == rows[number : number + 50]
            del churn


def check_snapshot_is_consistent(backend: Backend) -> None:
    """B-05: a snapshot's gets, scans and counts never see later writes.

    rocksdict 0.3.29 iterates over the latest data, even through a snapshot.
    """
    rows = numbered_rows(300, b"old")
    write(backend, rows, keyspaces=KEYSPACES)
    snapshot = backend.snapshot()
    scan = snapshot.scan("alpha", b"", None, chunk=10)
    first_chunk = next(scan)
    puts = [(b"0200", b"new"), (b"9999", b"new")]
    write(backend, puts, delete_ranges=[(b"0000", b"0150")], keyspaces=KEYSPACES)
    list(backend.compact())
    for name in KEYSPACES:
        assert read_all(snapshot, name) == rows
        assert read_all(snapshot, name, reverse=True) == rows[::-1]
        assert snapshot.count(name, b"", None) == len(rows)
        assert snapshot.get(name, b"0200") == b"old"
        assert snapshot.get_many(name, [b"0001", b"9999"]) == [b"old", None]
    assert first_chunk + flatten(scan) == rows
    snapshot.close()
    assert len(contents(backend)["alpha"]) == 151


def check_many_snapshots(backend: Backend) -> None:
    """B-05: two hundred snapshots can be open at the same time."""
    snapshots = []
    for number in range(200):
        write(backend, [(b"n", b"%d" % number)])
        snapshots.append(backend.snapshot())
    for number, snapshot in enumerate(snapshots):
        assert snapshot.get("alpha", b"n") == b"%d" % number
    for snapshot in snapshots:
        snapshot.close()
        snapshot.close()


def check_closing_leaves_other_snapshots(backend: Backend) -> None:
    """B-05, B-09: closing a snapshot or a scan, even repeatedly, affects no other one.

    Usual cause: snapshots share a counted reference or a pooled reader, which a second
    ``close`` releases again.
    """
    for number, closes in enumerate((1, 2, 5)):
        rows = numbered_rows(50, b"%d" % number)
        write(backend, rows)
        with ExitStack() as stack:
            before = stack.enter_context(backend.snapshot())
            scan = before.scan("alpha", b"", None, chunk=10)
            first_chunk = next(scan)
            with backend.snapshot() as closed:
                abandoned = closed.scan("alpha", b"", None, chunk=10)
                next(abandoned)
            after = stack.enter_context(backend.snapshot())  # May reuse its reader.
            for _ in range(closes - 1):
                closed.close()
            del abandoned, closed
            write(backend, numbered_rows(60, b"later"))
            list(backend.compact())
            assert len(contents(backend)["alpha"]) == 60
            assert first_chunk + flatten(scan) == rows
            assert read_all(before, "alpha") == rows
            assert read_all(after, "alpha") == rows
        write(backend, delete_ranges=[(b"", None)])


def check_values_are_independent_bytes(harness: BackendHarness) -> None:
    """B-08: returned values are ``bytes`` and stay valid after closing the backend."""
    backend = harness.open(harness.new_directory())
    rows = [(b"%03d" % number, bytes((number,)) * 5000) for number in range(100)]
    write(backend, rows)
    with backend.snapshot() as snapshot:
        value = snapshot.get("alpha", b"007")
        values = snapshot.get_many("alpha", [key for key, _ in rows])
        pairs = read_all(snapshot, "alpha")
    write(backend, delete_ranges=[(b"", None)])
    write(backend, [(key, bytes(5000)) for key, _ in rows])
    backend.close()
    del backend
    gc.collect()
    assert value == rows[7][1]
    assert values == [value for _, value in rows]
    assert pairs == rows
    assert {type(part) for pair in pairs for part in pair} == {bytes}
    assert type(value) is bytes


def check_unknown_keyspace(backend: Backend) -> None:
    """B-03: reading an undeclared keyspace raises UsageError."""
    with backend.snapshot() as snapshot:
        expect_errors(UsageError, **read_calls(snapshot, "nowhere"))


def _count_in_steps(snapshot: Snapshot, lo: bytes, hi: bytes | None) -> int:
    total = 0
    position: bytes | None = lo
    while position is not None:
        count, position = snapshot.count_some("alpha", position, hi, 1)
        total += count
    return total
