"""Turns the progress callback of a long operation into a stream of reports."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Coroutine
from typing import Any

from revstore.client.raw import cancel_all
from revstore_commands.console.wire import Json, RejectedError

INTERVAL_S = 0.25


class Tracker:
    """A ``Progress`` callback that can also stop its caller between two steps."""

    def __init__(self) -> None:
        self.must_stop = False
        self._latest: Json = {"phase": "starting", "rows": 0, "total": None}

    def __call__(self, phase: str, rows: int, total: int | None = None, /) -> None:
        if self.must_stop:
            raise RejectedError(409, "stopped", "you stopped the action")
        self._latest = {"phase": phase, "rows": rows, "total": total}

    async def follow(self, work: Coroutine[Any, Any, Json]) -> AsyncGenerator[Json]:
        """Yield the progress, and then the result. Closing this cancels the work."""
        task = asyncio.create_task(work)
        try:
            while not (await asyncio.wait([task], timeout=INTERVAL_S))[0]:
                yield {"progress": self._latest}
        finally:
            await cancel_all([task])
        yield task.result()
