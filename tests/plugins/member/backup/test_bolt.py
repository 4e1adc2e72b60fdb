"""Our bbolt files are compatible with the real library, and corruption is detected."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from random import Random
from unittest.mock import patch

import google_crc32c
import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Pair
from revstore_member.backup.bolt import pages
from revstore_member.backup.bolt.pages import PAGE_BYTES
from revstore_member.backup.bolt.reader import BoltFile
from revstore_member.state.mvcc.bulk.batches import RowBatch
from tests.support.etcd import NO_TOOLS, tool
from tests.support.process import run_command
from tests.support.stores.bolt import write

ETCDUTL = tool("etcdutl")
Buckets = Mapping[bytes, list[Pair]]


def random_buckets(random: Random) -> Buckets:
    """Return buckets of every shape: empty, deep, long keys, multi-page values."""
    buckets: dict[bytes, list[Pair]] = {b"meta": []}
    for number in range(random.randrange(6)):
        count = random.choice([0, 1, 2, 5, 300, 4000])
        key_bytes = random.choice([3, 20, 700, 5000]) if count <= 300 else 12
        rows: dict[bytes, bytes] = {}
        for _ in range(count):
            size = random.choice([0, 30, 30, 30, 3000, 20_000 if count < 400 else 0])
            key = random.randbytes(random.randint(1, key_bytes))
            rows[key] = random.randbytes(size)
        buckets[b"bucket%d" % number] = sorted(rows.items())
    return buckets


def read(path: Path) -> Buckets:
    """Read every row in a database."""
    with BoltFile(path) as file:
        return {
            name: [row for part in file.rows(name) for row in part]
            for name in file.buckets
        }


@pytest.mark.parametrize("seed", range(12))
def test_round_trip(tmp_path: Path, seed: int) -> None:
    """Our reader and bbolt read back the same rows, and bbolt's checks pass."""
    buckets = random_buckets(Random(seed))
    path = tmp_path / "db"
    write(buckets, path)
    assert read(path) == buckets
    if ETCDUTL is None:
        pytest.skip(NO_TOOLS)
    status = run_command(ETCDUTL, "snapshot", "status", path, "--write-out=json")
    crc = 0
    for name, rows in sorted(buckets.items()):
        crc = google_crc32c.extend(crc, name + b"".join(k + v for k, v in rows))
    assert json.loads(status)["hash"] == crc


@pytest.mark.parametrize("value_bytes", [300, 2100, 4064, 131_060])
def test_file_is_close_to_its_rows(tmp_path: Path, value_bytes: int) -> None:
    """The size that is fixed in advance suffices, and wastes little."""
    row_bytes = 16 + 17 + value_bytes
    pairs = [(b"%017d" % n, bytes(value_bytes)) for n in range(9_000_000 // row_bytes)]
    write({b"key": pairs}, tmp_path / "db")
    assert (tmp_path / "db").stat().st_size < 1.04 * row_bytes * len(pairs)


@pytest.mark.slow
def test_damaged_page_costs_only_nearby_rows(tmp_path: Path) -> None:
    """The rest of a long leaf is kept, and no row with damaged bytes is."""
    random, path = Random(0), tmp_path / "db"
    pairs = [(b"%017d" % number, random.randbytes(1000)) for number in range(4000)]
    write({b"key": pairs}, path)
    data = path.read_bytes()
    for start in range(3 * PAGE_BYTES, 17 * PAGE_BYTES, PAGE_BYTES):
        wrong = random.choice((bytes, random.randbytes))(PAGE_BYTES)
        path.write_bytes(data[:start] + wrong + data[start + PAGE_BYTES :])
        with BoltFile(path) as file:
            file.on_damage = (problems := []).append
            kept = {row for rows in file.rows(b"key") for row in rows}
        assert len(problems) == 1
        assert kept < set(pairs)
        assert len(pairs) - len(kept) <= 15


def test_chunk_size_does_not_affect_the_file(tmp_path: Path) -> None:
    """Chunks of one row and of a thousand rows produce the same file."""
    buckets = random_buckets(Random(5))
    write(buckets, tmp_path / "one", 1)
    write(buckets, tmp_path / "two", 1000)
    assert (tmp_path / "one").read_bytes() == (tmp_path / "two").read_bytes()


def test_truncated_file_is_rejected(tmp_path: Path) -> None:
    """Truncation at any page boundary is detected on open."""
    path = tmp_path / "db"
    write({b"key": [(b"%04d" % number, bytes(100)) for number in range(500)]}, path)
    data = path.read_bytes()
    for size in range(0, len(data), PAGE_BYTES):
        path.write_bytes(data[:size])
        with pytest.raises(CorruptionError, match=r"truncated|not a bbolt database"):
            BoltFile(path)


def leaf(number, rows=(), flags=0):
    return pages.leaf(number, [(RowBatch.of(list(rows)), 0, len(rows))], flags)


def branch(number, children):
    return pages.branch(number, [(b"", child) for child in children])


def long_leaf(number, end):
    header = pages.PAGE_HEADER.pack(number, pages.LEAF, 0, end - number - 1)
    return header.ljust(PAGE_BYTES, b"\0")


def overlapping_file(shape):
    """Return the roots of buckets, and the pages from number 3 on."""
    middle = range(4, 100)
    return {
        "shared branches": (
            [3],
            [*(branch(n, [n + 1] * 99) for n in (3, 4, 5)), leaf(6)],
        ),
        "cycle": ([3], [branch(3, [4, 3, 3]), leaf(4)]),
        "shared leaf": ([3], [branch(3, [4] * 200), leaf(4)]),
        "shared bad page": ([3], [branch(3, [4] * 200), leaf(5)]),
        "long leaves": ([3], [branch(3, middle), *(long_leaf(n, 100) for n in middle)]),
        "shared tree": ([3] * 50, [branch(3, middle), *map(leaf, middle)]),
    }[shape]


@pytest.mark.parametrize("skips_damage", [False, True])
@pytest.mark.parametrize(
    "shape",
    [
        "shared branches",
        "cycle",
        "shared leaf",
        "shared bad page",
        "long leaves",
        "shared tree",
    ],
)
def test_reads_grow_with_the_file(tmp_path, shape, skips_damage):
    """Pages that are used more than once are reported, not read again and again."""
    roots, tree = overlapping_file(shape)
    buckets = [
        (b"%02d" % n, pages.BUCKET_HEADER.pack(root, 0)) for n, root in enumerate(roots)
    ]
    meta = pages.Meta(root=2, pages=3 + len(tree))
    head = [*(pages.meta_page(n, meta) for n in (0, 1)), leaf(2, buckets, pages.BUCKET)]
    size = (path := tmp_path / "db").write_bytes(b"".join(head + tree))
    problems = []
    with patch("os.pread", wraps=os.pread) as pread, BoltFile(path) as file:
        file.on_damage = problems.append if skips_damage else None
        for name in file.buckets:
            try:
                list(file.rows(name))
            except CorruptionError as error:
                problems.append(error)
    assert problems
    assert sum(call.args[1] for call in pread.call_args_list) < 6 * size


def test_buckets_can_be_read_any_number_of_times(tmp_path):
    """Only a first reading counts toward the limit."""
    pairs = [(b"%04d" % number, bytes(5000)) for number in range(50)]
    write({b"key": pairs}, tmp_path / "db")
    with BoltFile(tmp_path / "db") as file:
        for _ in range(10):
            assert [row for rows in file.rows(b"key") for row in rows] == pairs


def test_zeroed_bucket_root_is_rejected(tmp_path: Path) -> None:
    """Root page 0 denotes an inline bucket, so a page must follow the header."""
    path = tmp_path / "db"
    write({b"bucket": [(b"a", b"b")]}, path)
    path.write_bytes(path.read_bytes().replace(b"bucket\x02", b"bucket\x00"))
    with pytest.raises(CorruptionError):
        read(path)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_bit_flips_raise_only_corruption_errors(tmp_path: Path, seed: int) -> None:
    """A bit flip never causes a hang or any error other than CorruptionError."""
    random = Random(seed)
    path = tmp_path / "db"
    pairs = [(b"%05d" % number, bytes(20)) for number in range(5000)]
    write({b"key": pairs, b"meta": [(b"a", b"b")]}, path)
    data = path.read_bytes()
    pages = range(len(data) // PAGE_BYTES)
    nodes = [
        n for n in pages if data.startswith(n.to_bytes(8, "little"), n * PAGE_BYTES)
    ]
    caught = 0
    for _ in range(150):
        corrupted = bytearray(data)
        page = random.choice(nodes)
        # Most structural data is at the start of a node.
        corrupted[page * PAGE_BYTES + random.randrange(200)] ^= 1 << random.randrange(8)
        path.write_bytes(corrupted)
        try:
            read(path)
        except CorruptionError:
            caught += 1
    assert caught > 50
