"""Cooperation with gevent; imported only in programs that it has patched."""

from __future__ import annotations

import threading
from _thread import LockType
from collections.abc import Callable
from functools import partial

import gevent
from gevent import getcurrent, idle
from gevent.event import Event

try:
    # The public ``get_hub`` would create a hub; see docs/design/internals.md.
    from gevent._hub_local import get_hub_if_exists
except ImportError:
    raise ImportError(
        "revstore does not support this version of gevent, which has no "
        "_hub_local.get_hub_if_exists; upgrade revstore, or use an earlier gevent"
    ) from None


class GreenWaiter:
    """A native lock whose one waiter lets the other greenlets of its thread run."""

    def __init__(self, lock: LockType) -> None:
        self._lock = lock
        self._wake: Callable[[], object] | None = None
        self.locked = lock.locked

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        hub = get_hub_if_exists()
        # Signal handlers and destructors may run in the hub, which cannot switch away.
        if hub is None or getcurrent() is hub or not blocking:
            return self._lock.acquire(blocking, timeout)
        released = Event()
        self._wake = partial(hub.loop.run_callback_threadsafe, released.set)
        try:
            if self._lock.locked():
                # Without a timer, the hub would conclude that nothing can wake us.
                released.wait(threading.TIMEOUT_MAX if timeout < 0 else timeout)
        finally:
            self._wake = None
        return self._lock.acquire(False)

    def release(self) -> None:
        self._lock.release()
        if (wake := self._wake) is not None:
            wake()


def give_turn() -> None:
    """Let this thread's other greenlets run, unless the caller is the hub itself."""
    hub = get_hub_if_exists()
    if hub is not None and getcurrent() is not hub:
        # After ``sleep(0)``, the hub looks at its timers and sockets only now and then.
        gevent.sleep(1e-9)


def run_hub() -> None:
    """Let this thread's hub, if it has one, do all that is pending."""
    if get_hub_if_exists() is not None:
        idle()


def destroy_hub() -> None:
    """Close the descriptors of the hub that a patched socket gave this ending thread."""
    if (hub := get_hub_if_exists()) is not None:
        idle()
        hub.destroy(destroy_loop=True)
