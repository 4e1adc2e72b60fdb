"""On a damaged LMDB file, the kernels decline or answer correctly, and never fault.

LMDB itself may crash on such a file, so the reference is the rows that were written.
"""

import os
import random
from array import array
from bisect import bisect_left
from contextlib import closing
from functools import partial
from pathlib import Path
from struct import pack
from tempfile import TemporaryDirectory

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_lmdb.padding import PADDING, pad_range, unpad
from revstore_lmdb.page_map import WALK
from revstore_lmdb.pages import PageFile
from revstore_lmdb.tree_check import TreeCheck
from revstore_member.state.mvcc.bulk.batches import Column, read_in_place
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.checked_view import CHECKS
from revstore_member.state.mvcc.checks.checksums import checksums
from revstore_member.state.mvcc.rows.records import RANGES
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES

LONG_CASES = 200_000
FLIPS = 200
PLUGINS = PluginManager()


def list_pages(file, number):
    """Return each branch and leaf below a page, with the keys that it leads to."""
    page = file.page(number)
    if page.is_leaf:
        return [(number, page, [unpad(PADDING, node.key) for node in page.nodes])]
    below = [list_pages(file, node.size) for node in page.nodes]
    keys = [key for pages in below for key in pages[0][2]]
    return [(number, page, keys), *(entry for pages in below for entry in pages)]


def choose_damage(rng, page, layout):
    """Return an offset and the bytes to write there; most hit the page's structure."""
    header, count = layout["header_bytes"], len(page.nodes)
    node = rng.choice(page.nodes)
    pointer, other = (header + 2 * rng.randrange(count) for _ in range(2))
    if rng.random() < 0.15:
        return pointer, page.data[other : other + 2]
    start = (
        int.from_bytes(page.data[pointer : pointer + 2], "little") + layout["origin"]
    )
    if rng.random() < 0.15 and not page.is_leaf:
        return start, pack("=I", node.size)
    offset = rng.choice(
        (
            rng.randrange(header),
            header - 4,
            pointer + rng.randrange(2),
            start + rng.randrange(8),
            start + 8 + rng.randrange(len(PADDING) + 6),
            node.value_at + rng.randrange(3),
            rng.randrange(len(page.data)),
        )
    )
    offset = min(offset, len(page.data) - 1)
    return offset, bytes([page.data[offset] ^ 1 << rng.randrange(8)])


def read_near(view, rng, rows, keys, key, is_new_view=False):
    """Read with each kernel; return whether all of them answered."""
    at = bisect_left(keys, key)
    lo = keys[max(at - rng.choice((0, 0, 1, 40)), 0)]
    lo = rng.choice((lo, lo[:5], lo + b"\0"))
    hi = rng.choice((None, key + b"\0\0", keys[min(at + 40, len(keys) - 1)] + b"\1"))
    limit = rng.choice((1, 2, 100))
    expected = [k for k in keys[bisect_left(keys, lo) :] if hi is None or k < hi][
        :limit
    ]
    values = [rows[k] for k in expected]
    lend = partial(view.read_lent, CURRENT, [lo], hi, limit + 1)
    if scanned := lend(partial(CHECKS.code.scan, 1 << 30)):
        assert scanned[:2] == (expected, values)
    if scanned and is_new_view:
        # Python's checks of the same pages must pass.
        engine = view.engine
        known = engine._check(CURRENT, engine._rows[CURRENT])
        end = expected[-1] + b"\0" if len(expected) == limit else hi
        bounds = pad_range(PADDING, lo, end)
        TreeCheck(engine._mapped, known.tree).confirm(*bounds, len(expected))
    has_count = count_stored(view.engine, keys, lo, hi)
    if counted := lend(CHECKS.code.count):
        assert counted[0] == len(expected)
        assert counted[1] in (None, expected and expected[-1] + b"\0")
    if merged := lend(RANGES.code.Merge([], lo, None, limit, 1 << 30, False).lent):
        assert merged[0] == values
    wanted = [key, key + b"\0", lo]
    if found := view.read_lent(CURRENT, wanted, None, 1, CHECKS.code.look_up):
        for name, value in zip(wanted, found[0], strict=True):
            assert value == rows.get(name) or name in found[1]
    if batch := read_in_place(view, CURRENT, lo, hi, limit, 1 << 30):
        assert batch[0].pairs() == list(zip(expected, values, strict=True))
        assert scanned
    has_sums = find_sums(view, rows, [*wanted, *rng.choices(keys, k=40)])
    return all((scanned, counted, merged, found, batch, has_sums, has_count))


def count_stored(engine, keys, lo, hi):
    """If the kernel confirms the true number of rows in a range, so does Python."""
    check = engine._check(CURRENT, engine._rows[CURRENT])
    bounds = pad_range(PADDING, lo, hi)
    rows = sum(lo <= key and (hi is None or key < hi) for key in keys)
    tree = engine._compile(check, engine._mapped, b"")
    if tree.count(engine._mapped.data, *bounds) == rows:
        TreeCheck(engine._mapped, check.tree).confirm(*bounds, rows)
        return True
    return False


def find_sums(view, rows, wanted):
    """Look keys up together; return whether the kernel answered."""
    find = partial(CHECKS.code.find_checksums, Column.of(wanted))
    if found := view.read_trees([CURRENT], CHECKS, find):
        *codes, size = array("q", found)
        for key, code in zip(wanted, codes, strict=True):
            right = checksums(CURRENT, [(key, rows[key])])[0] if key in rows else -1
            assert code in (right, -2)
            size -= len(rows[key]) if code >= 0 else 0
        assert size == 0
    return bool(found)


def check_as_freed(pages, number):
    """If the kernel passes a replaced page, so does Python; return whether it did."""
    record = pack("=QQ", 1, number)
    reason = WALK.code.check_freed(pages.layout, pages.data, number + 1, record)
    if reason is None:
        pages.count_nodes(pages._tree_pages([number], number + 1))
    return reason is None


def compare(seed):
    rng, version = random.Random(seed), ("0.9", "1.0")[seed % 2]
    padding = rng.choice((3, 60, 300))
    rows = {
        b"%06d" % rng.randrange(10**6) + b"-" * rng.randrange(padding): rng.randbytes(
            rng.choice((0, 5, 50, 50, 50, 700, 700, 5000))
        )
        for _ in range(rng.choice((3, 200, 1500)) if seed else 500)
    }
    keys, batch = sorted(rows), WriteBatch()
    batch.keyspace(CURRENT).puts += sorted(rows.items())
    with TemporaryDirectory() as directory:
        options, path = {"engine": version}, Path(directory, "data.mdb")
        backend = checked(PLUGINS.make_backend("lmdb", path.parent, KEYSPACES, options))
        # One commit leaves no older version of a page, which only the tally reveals.
        backend.write(batch, Durability.ORDERED)
        with closing(backend), backend.snapshot() as view, path.open("r+b") as handle:
            assert read_near(view, rng, rows, keys, keys[0])
            engine = view.engine
            with PageFile(path, version) as file:
                root = engine._check(CURRENT, engine._rows[CURRENT]).tree.root
                pages = list_pages(file, root)
            branches = [entry for entry in pages if not entry[1].is_leaf] or pages
            for _ in range(FLIPS):
                number, page, below = rng.choice(rng.choice((pages, branches)))
                near = rng.choice((below[0], below[-1], rng.choice(below)))
                assert read_near(view, rng, rows, keys, near)
                assert check_as_freed(engine._mapped, number)
                if is_new_view := rng.random() < 0.5:
                    engine._trees.clear()
                offset, damage = choose_damage(rng, page, engine._mapped.layout)
                os.pwrite(handle.fileno(), damage, number * file.page_bytes + offset)
                try:
                    read_near(view, rng, rows, keys, near, is_new_view)
                    check_as_freed(engine._mapped, number)
                finally:
                    os.pwrite(handle.fileno(), page.data, number * file.page_bytes)
    return FLIPS
