"""The sort and load kernels: the same rows give the same store, or the same error."""

import random
from contextlib import closing, nullcontext
from pathlib import Path
from tempfile import gettempdir
from unittest.mock import patch

from msgspec.structs import replace

from revstore.common import kernels
from revstore.common.steps import finish
from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability
from revstore_conformance.backend.harness import contents
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.bulk.refill import Refill
from revstore_member.state.mvcc.reads import sorter
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.rows.records import encode_kv, encode_tombstone
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES, log_key
from tests.support.store import memory_backend
from tests.support.stores.bolt import in_batches

LONG_CASES = 20_000
FIRST_REVISIONS = (1, 1, 120, 32_760, 2**31 - 9, 2**55 - 9, 2**63 - 9)


def random_keys(rng, count):
    """Return keys with long common prefixes, zeros and repeats."""
    if rng.random() < 0.2:
        return [b"a" * rng.randrange(60) for _ in range(count)]
    sizes = rng.choices((0, 1, 2, 3, 15, 16, 17, 32, 200), k=count)
    letters = rng.choice((b"\0", b"\0\0\0\0\x10", b"\0ab\xff"))
    return [bytes(rng.choices(letters, k=size)) for size in sizes]


def random_log(rng):
    keys = [key or b"k" for key in random_keys(rng, rng.choice((2, 30)))]
    rows, first = [], rng.choice(FIRST_REVISIONS)
    for main in range(first, first + rng.choice((1, 30))):
        for sub in sorted(rng.sample((0, 1, 2, 63, 64, 9000), rng.choice((1, 1, 5)))):
            key, deleted = rng.choice(keys), rng.random() < 0.2
            value = rng.randbytes(rng.choice((0, 5, 130)))
            version, lease = rng.choice((1, 2, 16, 128)), rng.choice((0, 0, 7, -1))
            put = encode_kv(key, first, main, version, value, lease)
            row = encode_tombstone(key) if deleted else put
            rows.append((log_key(main, sub, deleted), row))
    return rows


def damage(rng, data):
    at = rng.choice((0, 1, rng.randrange(len(data) + 1)))
    wrong = rng.choice((b"", b"\0", b"\x80", b"\xff" * 11, rng.randbytes(1)))
    return data[:at] + wrong + rng.choice((b"", data[at:], data[at + 1 :]))


def load_log(rng, backend):
    rows = random_log(rng)
    for _ in range(rng.choice((0, 0, 1, 3))):
        key, row = rows[at := rng.randrange(len(rows))]
        in_key = rng.random() < 0.2
        rows[at] = (damage(rng, key), row) if in_key else (key, damage(rng, row))
    with LogLoader(backend, Path(gettempdir())) as loader:
        for batch in in_batches(rows, rng.choice((3, 100))):
            loader.add(batch)
        loader.finish(StoreState())


def load_unsorted(rng, backend):
    finish((refill := Refill(backend)).clear())
    for batch in in_batches([(k, k) for k in random_keys(rng, 3)], rng.choice((1, 3))):
        refill.add(CURRENT, batch)
    refill.finish(StoreState(), Durability.VOLATILE)


def loaded(rng, load):
    with closing(memory_backend()) as engine:
        engine.capabilities = replace(engine.capabilities, checksums=rng.random() < 0.3)
        try:
            load(rng, engine)
        except CorruptionError as error:
            return f"{error}"
        return contents(engine, KEYSPACES)


def sorted_batches(rng):
    pairs = [(key, rng.randbytes(rng.randrange(3))) for key in random_keys(rng, 600)]
    with sorter.Sorter(Path(gettempdir())) as rows:
        for batch in in_batches(pairs, 20):
            rows.add(batch)
        batches = list(rows.batches())
    assert [pair for batch in batches for pair in batch.pairs()] == sorted(pairs)
    return batches


def results(seed):
    rng = random.Random(seed)
    with patch.multiple(
        sorter,
        RUN_BYTES=rng.choice((4000, 1 << 20)),
        BATCH_ROWS=rng.choice((3, 100)),
        BATCH_BYTES=rng.choice((500, 1 << 20)),
        MERGED_RUNS_MAX=rng.choice((2, 3, 50)),
    ):
        stores = [loaded(rng, load) for load in (load_log, load_unsorted) * 4]
        return [sorted_batches(rng), *stores]


def compare(seed):
    found = []
    for mode in (nullcontext, kernels.suspended):
        with mode():
            found.append(results(seed))
    for compiled, python in zip(*found, strict=True):
        assert compiled == python
    return len(found[0])
