"""Sums up the renderers' objections to any number of writes, in bounded memory."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator

from revstore.hookspecs import ProposedWrite
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.progress import Progress, no_progress

REASONS_MAX = 10
OTHER_REASONS = "there are further objections"
BATCH_WRITES = 500
BATCH_BYTES = 1 << 20


class Objections:
    """The reasons so far, each with its first key and the number of its keys."""

    def __init__(self) -> None:
        self._first_keys: dict[str, bytes] = {}
        self._counts = Counter[str]()

    async def check(self, batch: list[ProposedWrite]) -> None:
        from revstore_commands.ctl.rendering import (
            check_writes,  # Few commands need it.
        )

        for key, text in await asyncio.to_thread(check_writes, batch):
            has_room = text in self._counts or len(self._counts) < REASONS_MAX
            reason = text if has_room else OTHER_REASONS
            self._first_keys.setdefault(reason, key)
            self._counts[reason] += 1

    def lines(self) -> Iterator[str]:
        """Yield an escaped line for each reason."""
        for reason, count in self._counts.items():
            more = f" and {count - 1:,} more" if count > 1 else ""
            yield f"'{escape(self._first_keys[reason])}'{more}: {escape(reason)}"


async def find_objections(
    writes: Iterable[ProposedWrite], progress: Progress = no_progress
) -> list[str]:
    """Check all writes, and return ``Objections.lines``."""
    objections = Objections()
    done = 0
    for batch in _batches(writes):
        progress("checking values", done)
        await objections.check(batch)
        done += len(batch)
    return list(objections.lines())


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
