"""The flush and survey kernels: the same changes give the same batches."""

import random
from contextlib import closing, nullcontext
from pathlib import Path

from msgspec.structs import replace

from revstore.common import kernels
from revstore.interfaces.backend_tools import survey
from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from tests.support.stores.changes import change

LONG_CASES = 1_000_000
FIRST_REVISIONS = (1, 1, 120, 32_760, 2**31 - 9, 2**55 - 9, 2**62)
"""Just below the points at which a revision's encoding grows."""


def batches(seed):
    """Return every batch that the engine is given, and the key filter at the end."""
    rng, written, changes = random.Random(seed), [], 0
    engine = PluginManager().make_backend("memory", Path(), KEYSPACES)
    engine.capabilities = replace(engine.capabilities, checksums=seed % 4 == 3)
    write = engine.write

    def record(batch, durability):
        for name, part in batch.keyspaces.items():
            puts = [*part.puts]
            written.append((name, puts, [*part.deletes], survey(puts)))
        write(batch, durability)

    engine.write = record
    sizes = rng.choices((1, 2, 2, 30, 600), k=rng.choice((3, 40, 700)))
    keys = sorted({bytes(rng.choices(b"\0ab\xff", k=size)) for size in sizes})
    with closing(engine), closing(Store(engine)) as store:
        store.revision = rng.choice(FIRST_REVISIONS)
        for index in range(1, 6):
            for _ in range(rng.choice((0, 1, 20, 60))):
                change(store, rng, keys)
            changes += len(store.drain_events())
            store.set_applied(index, 1)
            store.flushes.flush()
        return written, bytes(store.backend._key_filter._bits), changes


def unsorted_surveys(seed):
    rng = random.Random(seed)
    keys = (b"", b"\0", b"a", b"a\0", b"b", bytearray(b"c"))
    lists = (rng.choices(keys, k=rng.randrange(4)) for _ in range(50))
    return [survey([(key, key * 2) for key in chosen]) for chosen in lists]


def compare(seed):
    results = []
    for mode in (nullcontext, kernels.suspended):
        with mode():
            results.append((*batches(seed), unsorted_surveys(seed)))
    compiled, python = results
    for ours, reference in zip(compiled[0], python[0], strict=True):
        assert ours == reference, ours[0]
    assert compiled[1:] == python[1:]
    return compiled[2] + 1
