"""Converts data format 2 to 3: gives each row a checksum, and adds it to the ledger.

Invariants:

1. Rows are converted in key order. Each batch carries the META row, whose ledger names
   the first old key of each keyspace, so an interrupted conversion resumes there.
2. A store may arrive with rows in both formats. Its ledger then has the same record.
"""

from __future__ import annotations

from msgspec.structs import replace

from revstore.interfaces.backend import Backend, Durability, Pair, WriteBatch
from revstore_member.state.migrations import OnBatch
from revstore_member.state.migrations.old_rows import (
    PartialLedger,
    count_rows,
    open_view,
)
from revstore_member.state.migrations.progress import ProgressLog
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import Ledger, seal
from revstore_member.state.mvcc.rows.meta_row import (
    FORMAT,
    STATE_KEY,
    encode_state,
    read_state,
)
from revstore_member.state.mvcc.tables import META

BATCH_ROWS = 20_000
BATCH_BYTES = 8 << 20
_SMALL_ROW_BYTES = 200
"""Smaller rows are deleted and inserted again. Growing in place, they would split every
full page of a B-tree in half; a page of larger rows usually has room."""
_CHUNK = 64


def convert(engine: Backend, on_batch: OnBatch) -> None:
    """Convert the rows that are left. Raises: CorruptionError, StorageError."""
    progress = ProgressLog("rows", on_batch)
    with open_view(engine) as view:
        starts = _partial(view).unconverted
        total = sum(count_rows(view, name, start) for name, start in starts.items())
    progress.begin("adding checksums", total)
    level = min(Durability.ORDERED, engine.capabilities.durability_max)
    is_done = False
    while not is_done:
        # A view that stayed open would keep the engine from reusing pages.
        with open_view(engine) as view:
            batch, rows, is_done = _next_batch(view)
        engine.write(batch, level)
        progress.add(rows)


def _partial(view: CheckedView) -> PartialLedger:
    assert isinstance(view.ledger, PartialLedger)
    return view.ledger


def _next_batch(view: CheckedView) -> tuple[WriteBatch, int, bool]:
    """Return the batch, the number of rows that it converts, and if it is the last."""
    old = _partial(view)
    tallies, starts = dict(old.tallies), dict(old.unconverted)
    value_bytes = dict(old.value_bytes)
    batch = WriteBatch()
    rows = size = 0
    while starts and rows < BATCH_ROWS and size < BATCH_BYTES:
        name = next(iter(starts))
        for pairs in view.scan(name, starts[name], None, chunk=_CHUNK):
            sealed, sums, added_bytes = seal(name, pairs, has_suffix=old.sealed)
            tallies[name] = tallies.get(name, old.tally(name)).plus(sums)
            if name in value_bytes:
                value_bytes[name] += added_bytes
            starts[name] = pairs[-1][0] + b"\0"
            chunk_bytes = _size(pairs)
            if old.sealed:
                batch.keyspace(name).puts += sealed
                if chunk_bytes < _SMALL_ROW_BYTES * len(pairs):
                    batch.keyspace(name).deletes += [key for key, _ in pairs]
            rows += len(pairs)
            size += chunk_bytes
            if rows >= BATCH_ROWS or size >= BATCH_BYTES:
                break
        else:
            del starts[name]
    tallies = dict(sorted(tallies.items()))
    ledger = Ledger(sealed=old.sealed, tallies=tallies, value_bytes=value_bytes)
    if starts:
        ledger = replace(
            old, tallies=tallies, value_bytes=value_bytes, unconverted=starts
        )
    state = replace(read_state(view), format=FORMAT, ledger=ledger)
    batch.put(META, STATE_KEY, encode_state(state))
    return batch, rows, not starts


def _size(pairs: list[Pair]) -> int:
    return sum(len(key) + len(value) for key, value in pairs)
