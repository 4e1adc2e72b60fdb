"""Backend checks that draw every size and count across orders of magnitude."""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice
from random import Random

import pytest

from revstore.errors import UsageError
from revstore.interfaces.backend import (
    KEY_BYTES_MAX,
    Backend,
    Durability,
    Pair,
    Snapshot,
    WriteBatch,
)
from revstore_conformance.backend.batches import (
    ROWS_MAX,
    History,
    describe,
    difference,
    read_contents,
)
from revstore_conformance.backend.harness import (
    MIB,
    BackendHarness,
    contents,
    flatten,
    read_all,
    write,
)
from revstore_conformance.deadline import CallThread
from revstore_conformance.failures import ClauseError
from revstore_conformance.magnitudes import draw, ladder, round_numbers
from revstore_member.state.mvcc import tables

RANGES_MAX = 10_000
CHUNKS_MAX = 50
"""The number of chunks to read from one scan, unless it is meant to be long."""
WRITES_MAX = 3000
BATCH_BYTES_MAX = 80 * MIB
PEEK_INTERVAL_S = 0.002


def check_batches_of_any_size(backend: Backend, harness: BackendHarness) -> None:
    """B-01, B-02, B-05, B-12: a batch of any size applies in order and all at once.

    Usual cause: a large batch is split into several transactions, or into parts that
    each apply their own deletes.
    """
    history, rows_max = History(harness.seed), harness.scaled(ROWS_MAX)
    random = history.random
    counts = ladder(random, rows_max)
    for count in counts:
        history.add("alpha", puts=count, deletes=count // 9, ranges=count % 3)
    for count in ladder(random, harness.scaled(RANGES_MAX)):
        history.add("alpha", ranges=count, range_rows=random.randint(1, 2), puts=30)
    for count in ladder(random, rows_max // 2):
        history.add("alpha", ranges=1, range_rows=count, puts=30)
    history.add("beta", puts=rows_max // 10)
    for count in counts:
        history.add("beta", deletes=count, puts=30)
    for number, batch in enumerate(history.batches, 1):
        is_largest = any(len(c.puts) == rows_max for c in batch.keyspaces.values())
        with backend.snapshot() as old:
            _write_while_reading(backend, history, number)
            if is_largest:
                _expect(old, history, number - 1, "an older snapshot", "B-05")
        # Reading everything after each batch would take most of the time.
        if is_largest or number % 8 == 0 or number == len(history.batches):
            with backend.snapshot() as new:
                _expect(new, history, number, "the store", "B-02")


def check_large_batch_is_rejected_whole(
    backend: Backend, harness: BackendHarness
) -> None:
    """B-01: an invalid last row rejects a batch of any size without effect."""
    for count in ladder(Random(harness.seed), harness.scaled(ROWS_MAX)):
        rows = [(b"%d" % number, b"") for number in range(count)]
        with pytest.raises(UsageError):
            write(backend, [*rows, (bytes(KEY_BYTES_MAX + 1), b"")])
        assert contents(backend)["alpha"][:3] == []


def check_reads_of_any_size(backend: Backend, harness: BackendHarness) -> None:
    """B-04, B-16: every read is correct for any range, limit, chunk and key count.

    Usual cause: an internal page size or cap that ends a read early.
    """
    random, count = Random(harness.seed), harness.scaled(ROWS_MAX)
    rows = [(b"%06d" % (2 * number), b"%d" % number) for number in range(count + 2)]
    write(backend, rows)
    with backend.snapshot() as snapshot:
        sizes = ladder(random, count) + round_numbers(min(count // 20, 1025))
        for size in sizes:
            first = random.randint(1, count - size + 1)
            _check_range(snapshot, rows, first, size, random)
            _check_limit(snapshot, rows, size, random)
        for size in ladder(random, count // 2):
            _check_get_many(snapshot, rows, size, random)
        for chunk in ladder(random, count):
            _check_chunks(snapshot, rows, chunk)


def check_keys_and_values_of_any_size(
    backend: Backend, harness: BackendHarness
) -> None:
    """B-03, B-08: keys and values of every order of magnitude are stored unchanged.

    Usual cause: a separate path for large values, such as compression or splitting.
    """
    random = Random(harness.seed)
    noise = random.randbytes(2 * MIB)
    sizes = round_numbers(harness.scaled(len(noise)))
    rows = {b"noise %d" % size: noise[:size] for size in sizes}
    rows |= {b"zeros %d" % size: bytes(size) for size in sizes[:120]}
    rows |= {
        noise[:size]: b"%d" % size for size in round_numbers(harness.scaled(70_000))
    }
    # Engines also have limits on the total size of a batch or a response.
    for number in range(harness.scaled(BATCH_BYTES_MAX) // MIB):
        rows[b"bulk %d" % number] = noise[number : number + MIB]
    for _ in range(2):
        write(backend, list(rows.items()))
        with backend.snapshot() as snapshot:
            assert _same(read_all(snapshot, "alpha"), sorted(rows.items()))
            assert _same(snapshot.get_many("alpha", list(rows)), list(rows.values()))
            assert _same([snapshot.get("alpha", key) for key in rows], [*rows.values()])
            values = snapshot.scan_values("alpha", b"", None)
            stored = [value for _, chunk in values for value in chunk]
            assert _same(stored, [rows[key] for key in sorted(rows)])
            assert snapshot.count("alpha", b"", None) == len(rows)
        # Replace small values with large ones and the other way round.
        write(backend, delete_ranges=[(b"bulk ", b"bulk!")])
        keys = [key for key in rows if not key.startswith(b"bulk ")]
        rows = dict(zip(keys, [rows[key] for key in reversed(keys)], strict=True))
    write(backend, deletes=list(rows))
    assert contents(backend)["alpha"] == []


def check_snapshot_outlives_many_writes(
    backend: Backend, harness: BackendHarness
) -> None:
    """B-05: a snapshot keeps its contents however many batches follow it."""
    write(backend, [(b"a", b"old"), (b"b", b"old")])
    with backend.snapshot() as snapshot:
        for number in range(harness.scaled(WRITES_MAX)):
            write(backend, [(b"a", b"%d" % number)], deletes=[b"b"])
            if number % 10 == 0:
                assert contents(backend, ("alpha",)) == {
                    "alpha": [(b"a", b"%d" % number)]
                }
        backend.sync()
        assert read_all(snapshot, "alpha") == [(b"a", b"old"), (b"b", b"old")]


def check_many_keyspaces(harness: BackendHarness) -> None:
    """B-01, B-04: keyspaces are independent, even if one name starts with another."""
    names = (*tables.KEYSPACES, "a", "a_", "aa", "ab", *(f"k{n}" for n in range(1, 13)))
    backend = harness.open(harness.new_directory(), names)
    batch, keys = WriteBatch(), (b"", b"_", b"a", b"b", b"\xff")
    expected = {name: [(key, name.encode()) for key in keys] for name in names}
    for name in names:
        batch.keyspace(name).puts += expected[name]
    backend.write(batch, Durability.VOLATILE)
    for name in ("a", "k1", names[0]):
        write(backend, delete_ranges=[(b"", None)], keyspaces=[name])
        expected[name] = []
    assert contents(backend, names) == expected
    assert all(backend.batch_rows(name) > 0 for name in names)
    backend.close()


def _write_while_reading(backend: Backend, history: History, number: int) -> None:
    """Write a batch, while checking that readers see all of it or none of it."""
    batch, (before, after) = (
        history.batches[number - 1],
        history.states[number - 1 :][:2],
    )
    probes: list[tuple[str, bytes]] = []
    for name, changes in batch.keyspaces.items():
        for keys in (
            [key for key, _ in changes.puts[:1] + changes.puts[-1:]],
            changes.deletes[:1] + changes.deletes[-1:],
            [lo for lo, _ in changes.delete_ranges[:1] + changes.delete_ranges[-1:]],
        ):
            probes += [(name, key) for key in keys]
    old, new = ([state[n].get(key) for n, key in probes] for state in (before, after))
    writer, is_running = (
        CallThread(lambda: backend.write(batch, Durability.VOLATILE)),
        True,
    )
    try:
        while is_running:
            writer.join(PEEK_INTERVAL_S)
            is_running = writer.is_alive()
            if not is_running:
                writer.result()
            with backend.snapshot() as snapshot:
                seen = [snapshot.get(name, key) for name, key in probes]
            if seen != new and not (is_running and seen == old):
                found = f"a reader saw part of a batch ({describe(batch)})"
                raise ClauseError(found, clause="B-01" if is_running else "B-02")
    finally:
        writer.join()


def _expect(
    snapshot: Snapshot, history: History, number: int, what: str, clause: str
) -> None:
    actual = read_contents(snapshot)
    if actual != history.states[number]:
        steps = "\n".join(map(describe, history.batches[:number][-8:]))
        found = f"in {what}, {difference(actual, history.states[number])}"
        raise ClauseError(
            found, f"the result of the batches that end with\n{steps}", clause
        )


def _check_range(
    snapshot: Snapshot, rows: list[Pair], first: int, size: int, random: Random
) -> None:
    expected, lo, hi = rows[first : first + size], rows[first][0], rows[first + size][0]
    assert _same(read_all(snapshot, "alpha", lo, hi), expected), f"{size} rows"
    backward = read_all(snapshot, "alpha", lo, hi, reverse=True)
    assert _same(backward, expected[::-1]), f"{size} rows"
    assert snapshot.count("alpha", lo, hi) == size
    limit = draw(random, 2 * size, size // CHUNKS_MAX + 1)
    counted, resume = snapshot.count_some("alpha", lo, hi, limit)
    assert counted > 0
    remaining = 0 if resume is None else first + size - bisect_left(rows, (resume,))
    assert counted + max(remaining, 0) == size, f"count_some with limit {limit}"
    assert snapshot.get_neighbors("alpha", lo) == (rows[first - 1], rows[first])
    assert snapshot.get_neighbors("alpha", lo + b"!") == (rows[first], rows[first + 1])


def _check_limit(
    snapshot: Snapshot, rows: list[Pair], limit: int, random: Random
) -> None:
    chunk = draw(random, 2 * limit, limit // CHUNKS_MAX + 1)
    arguments, note = {"limit": limit, "chunk": chunk}, f"{limit=}, {chunk=}"
    assert _same(read_all(snapshot, "alpha", b"", None, **arguments), rows[:limit]), (
        note
    )
    backward = read_all(snapshot, "alpha", b"", None, reverse=True, **arguments)
    assert _same(backward, rows[: -limit - 1 : -1]), note
    end = 0
    for last, values in snapshot.scan_values("alpha", b"", None, **arguments):
        part, end = rows[end : end + len(values)], end + len(values)
        assert 0 < len(values) <= chunk, note
        assert last == part[-1][0], note
        assert _same(values, [value for _, value in part]), note
    assert end == limit, note
    keys = snapshot.scan_keys("alpha", b"", None, limit)
    assert _same(keys, [key for key, _ in rows[:limit]]), note


def _check_get_many(
    snapshot: Snapshot, rows: list[Pair], size: int, random: Random
) -> None:
    numbers = random.choices(range(2 * len(rows)), k=size)  # Odd ones are absent.
    values = snapshot.get_many("alpha", [b"%06d" % number for number in numbers])
    expected = [None if number % 2 else rows[number // 2][1] for number in numbers]
    assert _same(values, expected), f"{size} keys"


def _check_chunks(snapshot: Snapshot, rows: list[Pair], chunk: int) -> None:
    for reverse in (False, True):
        scan = snapshot.scan("alpha", b"", None, chunk=chunk, reverse=reverse)
        chunks = list(islice(scan, 3))
        assert all(0 < len(part) <= chunk for part in chunks), f"{chunk=}"
        read = flatten(chunks)
        assert len(chunks) == 3 or len(read) == len(rows), f"{chunk=}"
        assert _same(read, (rows[::-1] if reverse else rows)[: len(read)]), f"{chunk=}"


def _same(actual: object, expected: object) -> bool:
    """Compare without pytest's report, which is very slow for long lists."""
    return actual == expected
