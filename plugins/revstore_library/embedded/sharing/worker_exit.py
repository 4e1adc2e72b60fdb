"""Hands shared stores over when a pool's worker ends without its exit handlers."""

from __future__ import annotations

import sys
import threading
from functools import cache

from revstore_library.embedded import open_stores


def close_at_worker_exit() -> None:
    """Register with the pools that this program has imported."""
    if "multiprocessing.util" in sys.modules:
        _add_finalizer()
        _add_start_hook()
    if (signals := sys.modules.get("celery.signals")) is not None:
        # Move behind the program's own receivers, which may still use a store.
        signals.worker_process_shutdown.disconnect(_close)
        signals.worker_process_shutdown.connect(_close)


@cache
def _add_start_hook() -> None:
    """A fork server's child may open stores before it starts, which drops finalizers."""
    from multiprocessing.util import register_after_fork

    register_after_fork(open_stores, _add_finalizer)


def _add_finalizer(*_: object) -> None:
    from multiprocessing import parent_process, util

    if parent_process() is not None:
        util.Finalize(None, _close_after_threads, exitpriority=-1)


def _close_after_threads() -> None:
    # multiprocessing makes this call too, but only after its finalizers.
    if wait_for_threads := vars(threading).get("_shutdown"):
        wait_for_threads()
    _close()


def _close(**_: object) -> None:
    open_stores.close_all()
