"""A job queue that also wakes an event loop."""

from __future__ import annotations

import os
from typing import Any

from revstore.common.native import SimpleQueue


class Pipe:
    """Closed with its last reference, so that no thread writes to a reused number."""

    def __init__(self) -> None:
        self.reading, self.writing = os.pipe()
        os.set_blocking(self.writing, False)

    def __del__(self, close: Any = os.close) -> None:
        if hasattr(self, "writing"):
            close(self.writing)
            close(self.reading)


class WakingQueue(SimpleQueue[Any]):
    """If a caller is interrupted before the wake-up, its job waits for the next tick."""

    pipe: Pipe | None = None

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        super().put(item)
        if (pipe := self.pipe) is not None:
            try:
                os.write(pipe.writing, b"\0")
            except BlockingIOError:
                pass  # The loop has enough wake-ups.
