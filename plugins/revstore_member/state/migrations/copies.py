"""Fills a new backend with rows that may be in an older format.

They come from a snapshot in a data directory, or from a directory that a tool must not
change. A copy gets its checksums as it is written, so only format 1 needs a conversion.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from revstore.common.steps import finish
from revstore.interfaces.backend import Backend, Durability, Pair
from revstore_member.state.migrations import format_1, go_on, is_due
from revstore_member.state.migrations.old_rows import open_view
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.refill import Refill
from revstore_member.state.mvcc.rows.meta_row import (
    PLAIN_FORMAT,
    StoreState,
    read_state,
)
from revstore_member.state.mvcc.rows.row_copy import Progress, copy_rows
from revstore_member.state.mvcc.tables import ROW_KEYSPACES

_CHUNK = 64


class ConvertingRefill(Refill):
    """A ``Refill`` that takes the rows of any format."""

    def finish(self, state: StoreState, durability: Durability) -> None:
        """See ``Refill.finish``. Also raises CorruptionError."""
        if state.format < PLAIN_FORMAT:
            self.flush()
            format_1.convert_rows(self.backend, state, go_on)
        else:
            super().finish(state, durability)


def load_rows(
    chunks: Iterable[tuple[str, list[Pair]]], state: StoreState, target: Backend
) -> None:
    """Replace the target's contents with sorted rows of keyspaces. Raises: StorageError."""
    refill = ConvertingRefill(target)
    finish(refill.clear())
    for keyspace, rows in chunks:
        refill.add(keyspace, RowBatch.of(rows))
    refill.finish(state, Durability.SYNC)


def copy_store(source: Backend, target: Backend, progress: Progress) -> None:
    """Like ``copy_rows``, for a source in any format."""
    if not is_due(source):
        copy_rows(source, target, progress)
        return

    def chunks() -> Iterator[tuple[str, list[Pair]]]:
        for keyspace in ROW_KEYSPACES:
            for rows in view.scan(keyspace, b"", None, chunk=_CHUNK):
                yield keyspace, rows
                progress(sum(len(key) + len(value) for key, value in rows))

    with open_view(source) as view:
        load_rows(chunks(), read_state(view), target)
