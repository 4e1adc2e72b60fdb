"""Batches, log pages, hashes and compactions are the same with and without kernels.

After damage, the two may look at different rows on their way. Each must then give the
right answer or an error.
"""

import random
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from revstore.common import kernels
from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.plugin.manager import PluginManager
from revstore_conformance.backend.harness import contents
from revstore_member.state.mvcc.bulk import batches
from revstore_member.state.mvcc.checks import hashing, scrub
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import seal
from revstore_member.state.mvcc.history.compaction import obsolete_keys
from revstore_member.state.mvcc.history.log_pages import JOINED, LogReader, page_events
from revstore_member.state.mvcc.history.page_values import NO_PREVIOUS, Selection
from revstore_member.state.mvcc.reads.key_ranges import ALL_KEYS, KeyRanges
from revstore_member.state.mvcc.rows import changes
from revstore_member.state.mvcc.rows.meta_row import read_ledger
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES, KEYSPACES
from tests.support.store import compact
from tests.support.stores.rows import set_row

LONG_CASES = 50_000
ROUNDS = 8
PLUGINS = PluginManager()
BACKENDS = [("lmdb", {"engine": "0.9"}), ("memory", {}), ("lmdb", {"engine": "1.0"})]
NAMES = (CHANGES, *JOINED)


def write(store, rng, keys, revisions, may_repeat=True):
    """Write small and large revisions; the first keys get many versions.

    With ``may_repeat``, a revision may delete a key that it has put.
    """
    for _ in range(revisions):
        txn = store.begin()
        pool = rng.choice((keys[:2], keys))
        for key in rng.choices(pool, k=rng.choice((1, 1, 1, 2, 2, 12))):
            is_first = all(event.key != key for event in changes_of(store))
            if rng.random() < (0.02 if key == keys[0] else 0.2):
                if is_first or may_repeat:
                    txn.delete_key(key)
            elif is_first:
                txn.put(key, rng.randbytes(rng.choice((0, 9, 9, 9, 200, 200, 5000))))
        txn.commit()


def changes_of(store):
    return [e for e in store.layers.active.events if e.revision > store.revision]


def read_pages(selection, position, upto, rows, bytes_max, view):
    reader, pages = LogReader(selection), []
    while position[0] <= upto and len(pages) < 2000:
        page, position = reader.read(view, position, upto, rows, bytes_max)
        pages.append((page, page_events(page), position))
    return pages


def choose_reads(store, rng, keys, stored):
    """Return functions of a read view."""
    floor, head = store.compact_revision, store.revision
    upto = rng.randint(max(floor, 1), head)
    rows = rng.choice((3, 20, 4096))
    bytes_max = rng.choice((300, 9000, 1 << 20, 1 << 20))
    limits = rows, bytes_max
    lows = rng.choices([b"", *keys], k=rng.randrange(6))
    ranges = [(low, rng.choice((None, low + b"\0", *keys[:2]))) for low in lows]
    selected = rng.choice((ALL_KEYS, KeyRanges(ranges)))
    selection = Selection(selected, rng.choice((floor, NO_PREVIOUS)))
    start = rng.choice((0, rng.randrange(head))), rng.randrange(3)
    name = rng.choice(NAMES)
    near = [key + tail for key, _ in stored[name][::3] for tail in (b"", b"\0")]
    lo, hi = sorted(rng.choices([b"", *near], k=2))

    def hash_kv(view):
        open_view = partial(nullcontext, view)
        return finish(hashing.hash_kv(store.layers, open_view, floor, upto))

    def find(view):
        keys, sums, size = batches.find_checksums(view, name, near)
        return dict(zip(keys, sums, strict=True)), size

    def compaction(view):
        batch, _ = batches.read_batch(view, CHANGES, b"", None, 4096)
        return obsolete_keys(batch, floor, upto)

    return [
        partial(read_pages, selection, start, min(upto, store.layers.base), *limits),
        hash_kv,
        compaction,
        hashing_all,
        partial(
            batches.read_batch,
            keyspace=name,
            lo=lo,
            hi=hi,
            rows=rows,
            bytes_max=bytes_max,
        ),
        lambda view: list(batches.scan_batches(view, name, *limits)),
        find,
        verify,
    ]


def hashing_all(view):
    return finish(hashing.hash_rows(view))


def verify(view):
    return [pair for _, batch in scrub.verify_view(view) for pair in batch.pairs()]


def attempt(engine, read):
    """Read without the audit of small keyspaces, which would find most damage first."""
    with engine.snapshot() as raw:
        try:
            return read(CheckedView(raw, read_ledger(raw), id, set(KEYSPACES)))
        except (CorruptionError, IndexError, OverflowError) as error:
            return error


def both_ways(engine, read):
    with kernels.suspended():
        reference = attempt(engine, read)
    return attempt(engine, read), reference


def flip(rng, data):
    at = rng.randrange(min(len(data), rng.choice((20, 9999))))
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]


def compare_damaged(engine, rng, stored, reads, intact):
    name = rng.choice([name for name in NAMES if stored[name]])
    key, value = rng.choice(stored[name])
    damaged = rng.choice((None, flip(rng, value)))
    # A forged row has a valid checksum, and so reaches the parsers.
    if is_forged := rng.random() < 0.5:
        forged = flip(rng, value)[: rng.choice((-4, -4, rng.randrange(9)))]
        damaged = seal(name, [(key, forged)], has_suffix=True).rows[0][1]
    set_row(engine, name, key, damaged)
    one_batch = reads[4]
    for read, right in zip(reads, intact, strict=True):
        compiled, reference = both_ways(engine, read)
        answers = [a for a in (compiled, reference) if not isinstance(a, Exception)]
        if len(answers) == 2:
            assert compiled == reference
        elif read is one_batch and compiled == right:
            # Python also verifies the neighbors of a range that can hold no key, and
            # the rest of a chunk after a full batch.
            _, resume = right
            is_void = read.keywords["lo"] == read.keywords["hi"]
            assert is_void or (resume is not None and key >= resume)
        elif read not in reads[:2]:
            assert repr(compiled) == repr(reference)
        elif not is_forged:
            assert answers in ([], [right])
    set_row(engine, name, key, value)


@patch.object(changes, "REVISION_ROWS_MAX", 6)
def compare(seed):
    rng = random.Random(seed)
    kind, options = BACKENDS[seed % len(BACKENDS)]
    keys = [b"%d" % n + rng.choice((b"", b"\0", b"-" * 150)) for n in range(40)]
    keys += rng.choice(([], [], [b""], [b"2" * 503], [b"3" * 900])) if seed else []
    cases = 0
    with (
        TemporaryDirectory() as path,
        closing(PLUGINS.make_backend(kind, Path(path), KEYSPACES, options)) as engine,
        closing(Store(engine)) as store,
    ):
        # A repeated key keeps the hash from scanning, which it does only in memory.
        may_repeat = kind != "memory" or rng.random() < 0.3
        write(store, rng, keys, rng.choice((30, 150)) if seed else 60, may_repeat)
        if rng.random() < 0.5:
            compact(store, rng.randint(1, store.revision))
        store.flushes.flush()
        write(store, rng, keys, 8)
        stored = contents(engine, NAMES)
        expected = {"long_key"} if len(keys) > 40 else set()
        if kind == "memory" and may_repeat:
            expected.add("unusual")
        for _ in range(ROUNDS if seed else 2):
            reads = choose_reads(store, rng, keys, stored)
            declined = kernels.declines.copy()
            intact, reference = zip(*(both_ways(engine, r) for r in reads), strict=True)
            assert intact == reference
            reasons = {reason for _, reason in kernels.declines - declined}
            assert reasons <= expected
            compare_damaged(engine, rng, stored, reads, intact)
            cases += 2 * len(reads)
    return cases
