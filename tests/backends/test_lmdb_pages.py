"""Damage to the headers and pointers of LMDB's pages never hides intact rows."""

from __future__ import annotations

import shutil
from bisect import bisect_left
from contextlib import closing, contextmanager, suppress
from itertools import chain, permutations, product
from random import Random
from struct import pack, unpack_from
from unittest import mock

import pytest

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_lmdb import page_map
from revstore_lmdb.padding import PADDING, database_names
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.pages import HEADER_BYTES, PageFile, decode_tree
from revstore_lmdb.tree_check import TreeCheck
from revstore_lmdb.verify import page_problems
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.checked_view import AUDIT_ROWS_MAX
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES
from tests.support.faults.damage import overwrite
from tests.support.stores.old_lmdb import create_unpadded, without_room

pytestmark = pytest.mark.slow
PLUGINS = PluginManager()
LONG = b"key/03000" + b"x" * 600


def open_backend(path, engine):
    return checked(PLUGINS.make_backend("lmdb", path, KEYSPACES, {"engine": engine}))


def write(backend, rows):
    batch = WriteBatch()
    for key, value in rows.items():
        if value is None:
            batch.delete(CURRENT, key)
        else:
            batch.put(CURRENT, key, value)
    backend.write(batch, Durability.ORDERED)


class Sample:
    """A closed store of three levels, too large to be counted before its first read."""

    def __init__(self, path, engine, has_long_keys, padding=PADDING):
        self.path, self.engine, self.file = path, engine, path / "data.mdb"
        random, rows = Random(0), {}
        keys = [b"key/%05d" % n + b"-" * (n % 70) for n in range(AUDIT_ROWS_MAX + 900)]
        keys += [LONG + b"%03d" % n for n in range(200 * has_long_keys)]
        random.shuffle(keys)
        with closing(open_backend(path, engine)) as backend:
            for start in range(0, len(keys), 500):
                batch = dict.fromkeys(random.sample(keys[:start], min(start, 40)))
                for key in keys[start : start + 500]:
                    size = 5000 if random.random() < 0.01 else random.randrange(60)
                    batch[key] = random.randbytes(size)
                write(backend, batch)
                rows |= batch
        self.rows = sorted(row for row in rows.items() if row[1] is not None)
        self.keys = [key for key, _ in self.rows]
        assert len(self.rows) > AUDIT_ROWS_MAX
        self.pages = []
        """For each page: the offset of its pointers, the page, and the keys below it."""
        rows_name, layers_name = database_names(padding, CURRENT)
        start = LONG[: 510 - len(padding)]
        with PageFile(self.file, engine) as file:
            for name, record in file.all_rows(file.metas[0].main):
                tree = decode_tree(record)
                if name.rstrip(b"\0") == rows_name:
                    assert tree.depth == 3
                    self._collect(file, tree.root, lambda key: key[len(padding) :])
                elif name.rstrip(b"\0") == layers_name and has_long_keys:
                    self._collect(file, tree.root, lambda key: start + key[8:])

    def _collect(self, file, number, full_key):
        page = file.page(number)
        if page.is_leaf:
            below = [[full_key(node.key)] for node in page.nodes]
        else:
            below = [self._collect(file, node.size, full_key) for node in page.nodes]
        offset = number * file.page_bytes + HEADER_BYTES[self.engine]
        self.pages.append((offset, page, below))
        return [key for keys in below for key in keys]

    def word(self, offset):
        with self.file.open("rb") as file:
            file.seek(offset)
            return unpack_from("=H", file.read(2))[0]

    @contextmanager
    def changed(self, offset, word):
        original = self.word(offset)
        overwrite(self.file, offset, pack("=H", word))
        try:
            yield
        finally:
            overwrite(self.file, offset, pack("=H", original))

    def read_around(self, view, key):
        """Read in every way near a key; return how many reads found damage."""
        at = min(bisect_left(self.keys, key), len(self.keys) - 1)
        errors = 0

        def scan(lo, hi, **options):
            return [
                row for rows in view.scan(CURRENT, lo, hi, **options) for row in rows
            ]

        reads = [(lambda: view.get(CURRENT, self.keys[at]), self.rows[at][1])]
        for before, after in ((0, 1), (1, 2), (90, 90)):
            rows = self.rows[max(at - before, 0) : at + after]
            span, size = (rows[0][0], rows[-1][0] + b"\0"), len(rows)
            reads += [
                (lambda span=span: scan(*span), rows),
                (lambda span=span: scan(*span, reverse=True), rows[::-1]),
                (lambda span=span, size=size: scan(span[0], None, limit=size), rows),
                (lambda span=span: view.count(CURRENT, *span), size),
            ]
        for read, expected in reads:
            try:
                assert read() == expected, key
            except CorruptionError:
                errors += 1
        return errors


@pytest.fixture(
    scope="module",
    params=[("0.9", False), ("1.0", True)],
    ids=["0.9", "1.0 with long keys"],
)
def sample(request, tmp_path_factory):
    return Sample(tmp_path_factory.mktemp("pages"), *request.param)


def test_lowered_row_count_of_every_page(sample):
    """Reads of the hidden rows fail, whether or not the view has read them before."""
    random = Random(1)
    with closing(open_backend(sample.path, sample.engine)) as backend:
        for index, (offset, page, below) in enumerate(sample.pages):
            # LMDB itself aborts on a branch with one child.
            if (spare := len(below) - 2 + page.is_leaf) < 1:
                continue
            hidden = random.choice((1, random.randint(1, spare)))
            key = random.choice(below[-random.randint(1, hidden)])
            with backend.snapshot() as view:
                if index % 8 == 0 or (not page.is_leaf and index % 2):
                    assert sample.read_around(view, key) == 0
                with sample.changed(offset - 4, sample.word(offset - 4) - 2 * hidden):
                    assert sample.read_around(view, key), (offset, hidden)


def test_pointers_to_the_wrong_row_or_page(sample, long_run):
    """A row or a page that takes the place of another does not hide it."""
    random = Random(2)
    branches = [entry for entry in sample.pages if not entry[1].is_leaf]
    with closing(open_backend(sample.path, sample.engine)) as backend:
        for trial in range(3000 if long_run else 90):
            offset, page, below = random.choice(branches if trial % 3 else sample.pages)
            lost = random.randrange(len(below))
            other = (lost + random.choice((-2, -1, 1, 2))) % len(below)
            at, word = offset + 2 * lost, sample.word(offset + 2 * other)
            if trial % 3 == 2:
                origin = offset - (sample.engine == "0.9") * HEADER_BYTES["0.9"]
                at, word = origin + sample.word(at), page.nodes[other].size
            with sample.changed(at, word), backend.snapshot() as view:
                for key in (below[lost][0], below[lost][-1]):
                    sample.read_around(view, key)


@pytest.mark.sample("0.9")
@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_scan_that_ends_in_a_misplaced_leaf_of_long_keys(tmp_path, engine, long_run):
    """Such a scan reads ahead, so its result can be in order when the leaves are not."""
    sample = Sample(tmp_path, engine, has_long_keys=True)
    offset, page, below = next(entry for entry in sample.pages if not entry[1].is_leaf)
    assert below[-1][-1].startswith(LONG)
    origin = offset - (engine == "0.9") * HEADER_BYTES["0.9"]
    rows = [row for row in sample.rows if b"key/02995" < row[0] < b"key/03005"]
    random = Random(4)
    scans = list(product(range(len(rows)), (1, -1)))
    scan_count = len(scans) if long_run else len(scans) // 6
    with closing(open_backend(tmp_path, engine)) as backend:
        for lost, other in permutations(range(len(page.nodes)), 2):
            at = origin + sample.word(offset + 2 * lost)
            with sample.changed(at, page.nodes[other].size), backend.snapshot() as view:
                for cut, step in random.sample(scans, scan_count):
                    part, limit = rows[::step][cut:], random.randint(1, 70)
                    span = min(part)[0], max(part)[0] + b"\0"
                    with suppress(CorruptionError):
                        found = view.scan(CURRENT, *span, limit=limit, reverse=step < 0)
                        assert [*chain(*found)] == part[:limit], (lost, other, cut)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("is_leaf", [False, True])
def test_write_does_not_cover_up_a_damaged_page(sample, tmp_path, is_leaf, crashes):
    """LMDB's copy of the page can look intact, so the write and later opens fail."""
    offset, _, below = next(p for p in sample.pages[20:] if p[1].is_leaf == is_leaf)
    shutil.copytree(sample.path, path := tmp_path / "copy")
    overwrite(path / "data.mdb", offset - 4, pack("=H", sample.word(offset - 4) - 2))
    with closing(open_backend(path, sample.engine)) as backend:
        no_check = mock.patch.object(PageMap, "check_replaced_pages")
        with no_check if crashes else pytest.raises(CorruptionError):
            write(backend, {below[0][0]: bytes(1500)})
    with pytest.raises(CorruptionError, match="is damaged"):
        open_backend(path, sample.engine)


def test_damaged_padding_hides_no_row(sample):
    """The padding has no checksum, but it decides where LMDB looks for a key."""
    random = Random(5)
    leaves = [p for p in sample.pages if p[1].nodes[0].key.startswith(PADDING)]
    places = [(leaves[0], 0), (leaves[-1], -1)]
    places += [(random.choice(leaves), random.randint(-3, 2)) for _ in range(20)]
    with closing(open_backend(sample.path, sample.engine)) as backend:
        for ((offset, page, below), index), word in product(places, (0, 0xFFFF)):
            node = page.nodes[index]
            at = offset - HEADER_BYTES[sample.engine]
            at += page.data.rindex(node.key, 0, node.value_at) + random.randrange(5)
            with sample.changed(at, word), backend.snapshot() as view:
                assert sample.read_around(view, below[index][0])
                sample.read_around(view, random.choice(below)[0])


@pytest.fixture(scope="module")
def old_sample(tmp_path_factory):
    create_unpadded(path := tmp_path_factory.mktemp("old"), KEYSPACES)
    with without_room():
        return Sample(path, "0.9", has_long_keys=True, padding=b"")


@pytest.mark.parametrize("first", [0, 20], ids=["layers", "rows"])
@pytest.mark.parametrize("harm", ["leaf count", "branch count", "wrong child"])
def test_conversion_does_not_cover_up_damage(old_sample, tmp_path, harm, first):
    """A keyspace that was converted without its hidden rows would look intact."""
    sample = old_sample
    shutil.copytree(sample.path, path := tmp_path / "copy")
    is_leaf = harm == "leaf count"
    offset, page, _ = next(p for p in sample.pages[first:] if p[1].is_leaf == is_leaf)
    at, word = offset - 4, sample.word(offset - 4) - 2
    if harm == "wrong child":
        origin = offset - (sample.engine == "0.9") * HEADER_BYTES["0.9"]
        at, word = origin + sample.word(offset + 2), page.nodes[2].size
    overwrite(path / "data.mdb", at, pack("=H", word))
    before = (path / "data.mdb").read_bytes()
    with closing(open_backend(path, sample.engine)) as backend:  # noqa: SIM117
        with pytest.raises(CorruptionError):
            write(backend, {b"key": b"value"})
    assert page_problems(path)
    assert (path / "data.mdb").read_bytes() == before
    assert "layout 1" in (path / "format").read_text()


@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_intact_pages_are_never_rejected(tmp_path, engine, long_run):
    """Splits, merges, reused pages and values that look like pages raise no alarm."""
    random, rows = Random(3), {}
    with closing(open_backend(tmp_path, engine)) as backend:
        for _ in range(1000 if long_run else 30):
            first = random.randrange(2000)
            keys = [
                b"%04d" % n + b"k" * (n * 7 % 90 + 500 * (n % 400 == 0))
                for n in range(first, first + random.choice((1, 20, 400)))
            ]
            fake_headers = pack("=QHHHH", random.randrange(300), 0, 2, 99, 9) * 600
            sizes = random.choice(((None,), (0, 9, 200), (None, 30, 1900, 9000)))
            if random.random() < 0.1:
                keys, sizes = list(rows), (None,)
            batch = {key: random.choice(sizes) for key in keys}
            batch = {k: n if n is None else fake_headers[:n] for k, n in batch.items()}
            write(backend, batch)
            rows = {k: v for k, v in (rows | batch).items() if v is not None}
            with backend.snapshot() as view:
                assert view.get_many(CURRENT, keys) == list(batch.values())
                found = [row for part in view.scan(CURRENT, b"", None) for row in part]
                assert found == sorted(rows.items())


@pytest.mark.parametrize("reverse", [False, True])
def test_a_huge_key_is_not_checked_layer_by_layer(tmp_path, reverse):
    """Each flush reads the last key, so a check per layer once stalled it for seconds."""
    key = b"k" * 1_500_000
    with closing(open_backend(tmp_path, "0.9")) as backend:
        write(backend, {key: b"value"})
        spy = mock.patch.object(
            TreeCheck, "confirm", autospec=True, side_effect=TreeCheck.confirm
        )
        with backend.engine.snapshot() as view, spy as confirm:
            (rows,) = view.scan(CURRENT, key, key + b"\0", reverse=reverse)
    assert [row[0] for row in rows] == [key]
    assert confirm.call_count < 20


def test_keys_that_branch_off_a_chain_of_layers(tmp_path):
    """Scans are exact wherever their bounds and other keys leave a long shared prefix."""
    random, rows = Random(4), {}

    def make_key():
        size = 504 + 502 * random.randrange(9) + random.choice((-1, 0, 1, 250))
        tail = random.choice((b"", b"\0", b"a", b"z")) * random.choice((1, 1600))
        return b"m" * size + tail

    with closing(open_backend(tmp_path, "0.9")) as backend:
        for _ in range(40):
            batch = dict.fromkeys(random.sample(list(rows), len(rows) // 3))
            batch[make_key()] = random.randbytes(4)
            write(backend, batch)
            rows = {k: v for k, v in (rows | batch).items() if v is not None}
            with backend.snapshot() as view:
                for reverse in (False, True) * 4:
                    lo, hi = sorted((make_key(), make_key()))
                    parts = view.scan(CURRENT, lo, hi, reverse=reverse)
                    found = [row for part in parts for row in part]
                    expected = [row for row in rows.items() if lo <= row[0] < hi]
                    assert found == sorted(expected, reverse=reverse)


def test_a_key_hidden_beside_a_chain_of_layers(tmp_path):
    """Losing the last row of a page cannot make a layer look like part of a chain."""
    path, hidden = tmp_path / "data.mdb", 0
    with closing(open_backend(tmp_path, "0.9")) as backend:
        write(backend, {b"m" * 502 * 100: b""})
        for layer in range(35, 70):
            write(backend, {(key := b"m" * (600 + 502 * layer) + b"z"): b""})
            with PageFile(path, "0.9") as file:
                trees = dict(file.all_rows(file.metas[0].main))
                numbers = [decode_tree(trees[PADDING + b"l:current"]).root]
                while not file.page(numbers[0]).is_leaf:
                    numbers = [x.size for n in numbers for x in file.page(n).nodes]
                leaves = {number: file.page(number).nodes for number in numbers}
            for number, nodes in leaves.items():
                if nodes[-1].key.endswith(b"z"):
                    start, hidden = number * file.page_bytes, hidden + 1
                    lower = HEADER_BYTES["0.9"] + 2 * len(nodes)
                    overwrite(path, start + 12, pack("=H", lower - 2))
                    view = backend.engine.snapshot()
                    with view, pytest.raises(CorruptionError):
                        list(view.scan(CURRENT, b"", None))
                    overwrite(path, start + 12, pack("=H", lower))
            write(backend, {key: None})
    assert hidden


def test_driver_that_copies_its_buffers_is_refused(tmp_path, monkeypatch):
    """The address of a copy would make the checks read arbitrary memory."""
    address_of = page_map._address_of
    monkeypatch.setattr(page_map, "_address_of", lambda view: address_of(view) + 48)
    with pytest.raises(StorageError, match="this version of py-lmdb"):
        PluginManager().make_backend("lmdb", tmp_path, ["rows"])
