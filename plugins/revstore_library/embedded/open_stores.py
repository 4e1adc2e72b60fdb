"""Registry of the stores open in this process.

Invariants:

1. Only a store's own thread adds and removes it; other threads read.
2. A store may close in the background. Both reopening its directory and process exit
   wait for that to finish.
"""

from __future__ import annotations

import gc

from revstore.common import logs, native
from revstore.common.fork import notice_fork
from revstore.errors import LockedError
from revstore_library.embedded.inbox import Inbox
from revstore_library.embedded.promises import ThreadPromise

LOG = logs.get(__name__)

EXIT_WAIT_S = 10.0
"""How long to wait for stores to close at exit."""


stores: dict[Inbox, None] = {}
"""Open stores, oldest first."""


def wait_until_released(new_store: Inbox) -> None:
    """Wait for any other store in this process that is closing the same directory."""
    older = _find(new_store)
    if older is not None and not older.will_close:
        # The old store may have been dropped as part of a reference cycle.
        gc.collect()
    while older is not None and older.will_close:
        _wait(older, None)
        older = _find(new_store)


def add_advice(error: LockedError, new_store: Inbox) -> LockedError:
    """Add how to share a store, and where it was opened if we hold the lock."""
    text = f"{error}; to share the store, open it with shared=True everywhere"
    if (older := _find(new_store)) is not None:
        text += f"; it was opened at {older.opened_at}"
    return LockedError(text)


def close_all() -> None:
    """Close any stores that are still open at exit."""
    notice_fork()
    unclosed = list(stores)
    for store in unclosed:
        store.close_soon()
    deadline = native.monotonic() + EXIT_WAIT_S
    for store in unclosed:
        if not _wait(store, deadline):
            LOG.warn("exiting with a store still open", path=store.directory)


def _find(new_store: Inbox) -> Inbox | None:
    """Return an older store that uses the same directory, if any."""
    for store in list(stores):
        if store is new_store:
            break
        if store.directory == new_store.directory:
            return store
    return None


def _wait(store: Inbox, deadline: float | None) -> bool:
    promise = ThreadPromise(store)
    store.when_closed(promise)
    if deadline is None:
        promise.wait()
        return True
    return promise.wait_done(max(0.0, deadline - native.monotonic()))
