"""The flush and survey kernels: the same changes give the same batches.

The batches include the META row, and so the ledger.
"""

import random
from contextlib import closing, nullcontext
from math import inf
from pathlib import Path

from msgspec.structs import replace

from revstore.common import kernels
from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.interfaces.backend_tools import prefixed, survey
from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc.checks.checked_view import checked_view
from revstore_member.state.mvcc.checks.checksums import seal
from revstore_member.state.mvcc.checks.scrub import Scrub, check_view
from revstore_member.state.mvcc.checks.value_sizes import count_value_bytes
from revstore_member.state.mvcc.options import StoreOptions
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES, REPLACED
from tests.support.store import compact, delete
from tests.support.stores.changes import change

LONG_CASES = 1_000_000
FIRST_REVISIONS = (1, 1, 120, 32_760, 2**31 - 9, 2**55 - 9, 2**62)
"""Just below the points at which a revision's encoding grows."""
PREFIX = b"..."


def record_writes(engine):
    """Return a list that gets each keyspace's changes in each batch."""
    written, write = [], engine.write

    def record(batch, durability):
        for name, part in batch.keyspaces.items():
            columns = part.read_puts()
            seen = survey(columns), prefixed(PREFIX, columns)
            assert seen == (survey(part.puts), prefixed(PREFIX, part.puts))
            written.append((name, [*part.puts], [*part.deletes], seen))
        write(batch, durability)

    engine.write = record
    return written


def check_ledger(engine):
    """The ledger describes the rows that the engine has."""
    with engine.snapshot() as view:
        assert not [found for part in check_view(view) for found in part.findings]
        checked = checked_view(view)
        assert checked.ledger.value_bytes == count_value_bytes(checked, lambda: None)


def damage(store, rng):
    """Flip a bit in a row, then remove all rows; return what that has found."""
    engine = store.backend.engine
    name = rng.choice((CURRENT, REPLACED))
    with engine.snapshot() as view:
        rows = [row for part in view.scan(name, b"", None) for row in part if row[1]]
    if not rows or engine.capabilities.checksums:
        return None
    key, value = rng.choice(rows)
    batch = WriteBatch()
    batch.put(name, key, value[:-1] + bytes([value[-1] ^ 1]))
    engine.write(batch, Durability.VOLATILE)
    try:
        delete(store, b"\0", b"\0")
        store.flushes.flush()
        compact(store)
    except CorruptionError as error:
        return f"{error}"
    return None


def batches(seed):
    """Return every batch that the engine is given, the key filter and the damage."""
    rng, changes = random.Random(seed), 0
    engine = PluginManager().make_backend("memory", Path(), KEYSPACES)
    engine.capabilities = replace(engine.capabilities, checksums=seed % 4 == 3)
    written = record_writes(engine)
    sizes = rng.choices((1, 2, 2, 30, 600), k=rng.choice((3, 40, 700)))
    keys = sorted({bytes(rng.choices(b"\0ab\xff", k=size)) for size in sizes})
    options = StoreOptions(compaction_hashes=False)
    with closing(engine), closing(Store(engine, options)) as store:
        store.revision = rng.choice(FIRST_REVISIONS)
        # Without room, deleted rows are parked.
        store.flushes.room.use(lambda: rng.choice((0, inf)))
        scrub = Scrub(store.backend)
        for index in range(1, 6):
            for _ in range(rng.choice((0, 1, 20, 60))):
                change(store, rng, keys)
            changes += len(store.drain_events())
            store.set_applied(index, 1)
            if rng.random() < 0.3 and store.revision > store.compact_revision:
                compact(store)
            store.flushes.flush()
            assert not scrub.step(rows=len(keys) // 3 + 1)
        while not scrub.done:
            assert not scrub.step()
        check_ledger(engine)
        bits = bytes(store.backend._key_filter._bits)
        return written, bits, changes, damage(store, rng)


def unsorted_pairs(seed):
    rng = random.Random(seed)
    keys = (b"", b"\0", b"a", b"a\0", b"b", bytearray(b"c"))
    chosen = (rng.choices(keys, k=rng.randrange(4)) for _ in range(50))
    lists = [[(key, key * 2) for key in each] for each in chosen]
    return [
        (survey(pairs), prefixed(PREFIX, pairs), prefixed(b"", pairs))
        for pairs in lists
    ]


def sealed_rows(seed):
    """Seal rows in any order, whose values are small, large or both."""
    rng, results = random.Random(seed), []
    for sizes in ((0, 9), (5, 3000), (1, 1, 1, 400_000)):
        chosen = rng.choices(sizes, k=rng.randrange(12))
        pairs = [(rng.randbytes(rng.randrange(3)), bytes(size)) for size in chosen]
        rows, sums, value_bytes = seal(CURRENT, pairs, rng.random() < 0.5)
        results.append((list(rows), survey(rows), sums, value_bytes))
    return results


def compare(seed):
    results = []
    for mode in (nullcontext, kernels.suspended):
        with mode():
            results.append((*batches(seed), unsorted_pairs(seed), sealed_rows(seed)))
    compiled, python = results
    for ours, reference in zip(compiled[0], python[0], strict=True):
        assert ours == reference, ours[0]
    assert compiled[1:] == python[1:]
    return compiled[2] + 1
