"""Backend checks for the methods that have a default, and for ``checksums``."""

from __future__ import annotations

import shutil
from bisect import bisect_left
from contextlib import closing, suppress
from itertools import compress, product
from pathlib import Path
from random import Random

from revstore.errors import CorruptionError, StorageError, UsageError
from revstore.interfaces.backend import PLACE, Backend, Pair, Snapshot
from revstore_conformance.backend.batches import SortedPairs
from revstore_conformance.backend.harness import (
    KEYSPACES,
    BackendHarness,
    Calls,
    contents,
    expect_errors,
    in_range,
    numbered_rows,
    read_all,
    write,
)
from revstore_conformance.failures import ClauseError

KEYS = (b"", b"a", b"a" * 600, b"\xff")
BOUNDS = (*KEYS, b"\x00", b"a\x00", b"a" * 601, b"\xff\xff")
QUOTA_BYTES = 100_000
FLIPS_PER_FILE = 20


def check_other_reads_agree_with_scan(backend: Backend) -> None:
    """B-04, B-05: all range reads agree at every bound, even in an empty keyspace.

    Usual cause: an override of a default method includes the upper bound, mishandles
    a seek past either end, or reads the latest data instead of the snapshot.
    """
    others = [(key, b"other") for key in BOUNDS]
    for selection in product((False, True), repeat=len(KEYS)):
        rows = [(key, b"v" + key) for key in compress(KEYS, selection)]
        write(backend, rows, delete_ranges=[(b"", None)], keyspaces=["beta"])
        with backend.snapshot() as snapshot:
            write(backend, others, keyspaces=KEYSPACES)
            for lo in BOUNDS:
                before, after = in_range(rows, b"", lo), in_range(rows, lo, None)
                expected = (before[-1] if before else None, after[0] if after else None)
                assert snapshot.get_neighbors("beta", lo) == expected
                for hi in (*BOUNDS, None):
                    _check_range(snapshot, lo, hi, in_range(rows, lo, hi))


def check_other_reads_report_misuse(backend: Backend) -> None:
    """B-09, B-03: every read rejects a closed snapshot and an undeclared keyspace."""
    write(backend, numbered_rows(3))
    with backend.snapshot() as snapshot:
        expect_errors(UsageError, **_optional_reads(snapshot, "nowhere"))
    expect_errors(StorageError, **_optional_reads(snapshot, "alpha"))


def check_lent_rows_agree_with_scan(backend: Backend) -> None:
    """B-27: a run has the row before its key, and the rows from there to its end."""
    random = Random(0)
    sizes = (0, 1, 100, 100, 1500, 9000)
    rows = [(b"%04d" % n, random.randbytes(random.choice(sizes))) for n in range(600)]
    others = [(b"", b"empty"), (b"0300" + b"x" * 600, b"long")]
    for stored in ([], rows[:1], rows, sorted(rows + others)):
        write(backend, stored, delete_ranges=[(b"", None)], keyspaces=["beta"])
        listed = [row for row in stored if row[0]]
        keys = [key for key, _ in listed]
        bounds = [b"\x00", b"0000", b"\xff", b"0300", b"0300x", b"0599"]
        bounds += [key + end for key, _ in rows[::37] for end in (b"", b"\x00")]
        with backend.snapshot() as snapshot:
            write(backend, [(key, b"later") for key in bounds], keyspaces=KEYSPACES)
            for start, limit in product(bounds, (1, 2, 50, 1000)):
                starts = [start, *random.sample(bounds, random.randrange(3))]
                hi = random.choice((None, *bounds))
                runs = snapshot.lend_rows("beta", starts, hi, limit, copy_runs)
                expected = [listed[run_of(keys, key, hi, limit)] for key in starts]
                assert runs is None or runs == expected, (starts, hi, limit)


def check_damage_is_detected(harness: BackendHarness) -> None:
    """B-24: after a bit flips in any file, reads are correct or raise CorruptionError."""
    harness.require(harness.capabilities.checksums, "checksums=False")
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.require_files()
    random, template = Random(harness.seed), harness.new_directory()
    rows = sorted((random.randbytes(30), random.randbytes(70)) for _ in range(1000))
    # Later writes follow, since a damaged last record may pass for a torn one.
    for name in KEYSPACES:
        with closing(harness.open(template)) as backend:
            write(backend, rows if name == "alpha" else rows[:1], keyspaces=[name])
    files = [path for path in sorted(template.rglob("*")) if path.is_file()]
    files.sort(key=lambda path: path.stat().st_size)
    for file in [*files, *files[-1:] * 3] * (harness.scaled(FLIPS_PER_FILE) // 2):
        if not (content := bytearray(file.read_bytes())):
            continue
        part, offset = file.relative_to(template), random.randrange(len(content))
        content[offset] ^= 1 << random.randrange(8)
        copy = harness.new_directory()
        shutil.copytree(template, copy, dirs_exist_ok=True)
        (copy / part).write_bytes(content)
        if _returns_wrong_data(harness, copy, rows):
            found = f"a read returned wrong data after a flip in {part} at {offset}"
            raise ClauseError(found, "CorruptionError")


def check_preparing_changes_nothing(backend: Backend) -> None:
    """B-28: old and new snapshots have every row after ``prepare_writes``."""
    rows = numbered_rows(50)
    write(backend, rows)
    with backend.snapshot() as before:
        backend.prepare_writes()
        assert read_all(before, "alpha") == rows
    with backend.snapshot() as after:
        assert read_all(after, "alpha") == rows


def check_sorted_writes_are_puts(backend: Backend) -> None:
    """B-29: sorted rows may follow, precede or replace others, and have any keys."""
    expected: dict[str, dict[bytes, bytes]] = {"alpha": {}, "beta": {}}
    batches = ([b"b", b"d"], [b"e"], [b"e", b"f"], [b"c", b"g"], [b"h" * 600], KEYS)
    for number, keys in enumerate(batches):
        value = b"%d" % number
        parts = [
            SortedPairs("beta", [(value, b"")]),
            SortedPairs("alpha", [(key, value) for key in keys]),
            SortedPairs("beta", [(value + b"+", value)]),
        ]
        backend.write_sorted(parts, backend.capabilities.durability_max)
        for part in parts:
            expected[part.keyspace].update(part.pairs())
        stored = contents(backend)
        for name, rows in expected.items():
            assert stored[name] == sorted(rows.items())


def check_quota_cuts_off_only_willing_readers(backend: Backend) -> None:
    """B-25: a store far over its quota accepts writes and keeps ordinary snapshots."""
    random, rows = Random(0), numbered_rows(50)
    backend.set_quota(QUOTA_BYTES)
    write(backend, rows)
    with backend.snapshot() as ordinary, backend.snapshot() as willing:
        willing.allow_cutoff()
        scan = willing.scan("alpha", b"", None, chunk=10)
        scanned = next(scan)[:]
        for _ in range(10):
            newer = [(key, random.randbytes(QUOTA_BYTES // 20)) for key, _ in rows]
            write(backend, newer)
        assert read_all(ordinary, "alpha") == rows
        with suppress(StorageError):
            scanned += [pair for chunk in scan for pair in chunk]
            assert scanned == rows
        with suppress(StorageError):
            assert willing.get("alpha", rows[0][0]) == rows[0][1]
    assert contents(backend)["alpha"] == newer


def _check_range(
    snapshot: Snapshot, lo: bytes, hi: bytes | None, rows: list[Pair]
) -> None:
    keys = [key for key, _ in rows]
    for limit in (1, len(KEYS) + 1):
        assert snapshot.scan_keys("beta", lo, hi, limit) == keys[:limit]
    chunks = snapshot.scan_values("beta", lo, hi)
    assert [v for _, values in chunks for v in values] == [value for _, value in rows]
    assert snapshot.count("beta", lo, hi) == len(rows)


def copy_runs(data: memoryview, runs: list[bytes]) -> list[list[Pair]]:
    """Return the rows of each lent run."""
    return [
        [
            (bytes(data[key : key + key_size]), bytes(data[value : value + value_size]))
            for key, key_size, value, value_size in PLACE.iter_unpack(run)
        ]
        for run in runs
    ]


def run_of(keys: list[bytes], start: bytes, hi: bytes | None, limit: int) -> slice:
    """Return the part of these keys that a lent run must have."""
    first = bisect_left(keys, start)
    last = len(keys) if hi is None else bisect_left(keys, hi, first)
    has_row_before = first > 0 and keys[first : first + 1] != [start]
    return slice(first - has_row_before, min(first + limit, last + 1))


def _optional_reads(snapshot: Snapshot, keyspace: str) -> Calls:
    return {
        "scan_values": lambda: list(snapshot.scan_values(keyspace, b"", None)),
        "scan_keys": lambda: snapshot.scan_keys(keyspace, b"", None, 1),
        "get_neighbors": lambda: snapshot.get_neighbors(keyspace, b"0001"),
        "count_some": lambda: snapshot.count_some(keyspace, b"", None, 1),
    }


def _returns_wrong_data(harness: BackendHarness, path: Path, rows: list[Pair]) -> bool:
    with (
        suppress(CorruptionError),
        closing(harness.open(path)) as backend,
        backend.snapshot() as snapshot,
    ):
        with suppress(CorruptionError):
            if read_all(snapshot, "alpha") != rows:
                return True
        values = snapshot.get_many("alpha", [key for key, _ in rows])
        return values != [value for _, value in rows]
    return False
