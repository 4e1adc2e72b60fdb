"""Sums up the renderers' objections to any number of writes, in bounded memory."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator

from revstore.hookspecs import ProposedWrite
from revstore.interfaces.plugin_tools import escape
from revstore_ctl.progress import Progress, no_progress

REASONS_MAX = 10
OTHER_REASONS = "there are further objections"
BATCH_WRITES = 500
BATCH_BYTES = 1 << 20


async def find_objections(
    writes: Iterable[ProposedWrite], progress: Progress = no_progress
) -> list[str]:
    """Return an escaped line for each reason, with its first key and their number."""
    from revstore_ctl.rendering import check_writes  # Plain commands do not need it.

    first_keys: dict[str, bytes] = {}
    counts = Counter[str]()
    done = 0
    for batch in _batches(writes):
        progress("checking values", done)
        for key, text in await asyncio.to_thread(check_writes, batch):
            has_room = text in counts or len(counts) < REASONS_MAX
            reason = text if has_room else OTHER_REASONS
            first_keys.setdefault(reason, key)
            counts[reason] += 1
        done += len(batch)
    lines = []
    for reason, count in counts.items():
        more = f" and {count - 1:,} more" if count > 1 else ""
        lines.append(f"'{escape(first_keys[reason])}'{more}: {escape(reason)}")
    return lines


def _batches(writes: Iterable[ProposedWrite]) -> Iterator[list[ProposedWrite]]:
    batch: list[ProposedWrite] = []
    size = 0
    for write in writes:
        batch.append(write)
        size += len(write.key) + len(write.value or b"") + len(write.old or b"")
        if len(batch) >= BATCH_WRITES or size >= BATCH_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch
