"""The stores that are open in this process.

Invariants:

1. Only a store's own thread adds and removes it; other threads read.
2. A store may close in the background. Opening the same directory and exiting the
   process wait for it.
"""

from __future__ import annotations

import gc
import time
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.embedded.answers import ThreadAnswer
from revstore.errors import LockedError

if TYPE_CHECKING:
    from revstore.embedded.shell import EmbeddedShell

LOG = logs.get(__name__)

EXIT_WAIT_S = 10.0
"""Maximum time that the process waits for stores at exit."""


stores: dict[EmbeddedShell, None] = {}
"""In the order in which they were opened."""


def wait_for_closing(opening: EmbeddedShell) -> None:
    """Wait while another store of this process closes the same directory."""
    older = _find(opening)
    if older is not None and not older.ends:
        # The old store may have been dropped as part of a reference cycle.
        gc.collect()
    while older is not None and older.ends:
        _wait(older, None)
        older = _find(opening)


def explained(error: LockedError, opening: EmbeddedShell) -> LockedError:
    """Add the line of this process that has the directory open to the error."""
    older = _find(opening)
    if older is None:
        return error
    return LockedError(f"{error}; it was opened at {older.opened_at}")


def close_all() -> None:
    """Close the stores that the program left open, at exit."""
    left = list(stores)
    for store in left:
        store.close_soon()
    deadline = time.monotonic() + EXIT_WAIT_S
    for store in left:
        if not _wait(store, deadline):
            LOG.warn("the process exits with an open store", path=store.directory)


def _find(opening: EmbeddedShell) -> EmbeddedShell | None:
    """Return an older store of the same directory."""
    for store in list(stores):
        if store is opening:
            break
        if store.directory == opening.directory:
            return store
    return None


def _wait(store: EmbeddedShell, deadline: float | None) -> bool:
    answer = ThreadAnswer(store)
    store.post_end(answer)
    if deadline is None:
        answer.wait()
        return True
    return answer.arrives_in(max(0.0, deadline - time.monotonic()))
