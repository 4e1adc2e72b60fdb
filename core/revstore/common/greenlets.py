"""Cooperation with gevent; imported only in programs that it has patched."""

from __future__ import annotations

import threading
from _thread import LockType
from collections.abc import Callable
from functools import partial

import gevent
from gevent import getcurrent, idle
from gevent.event import Event

from revstore.common import native
from revstore.errors import PluginError

get_hub_if_exists = native.internal("gevent", gevent, "_hub_local.get_hub_if_exists")
ForeignThread = native.internal("Python", threading, "_DummyThread")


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


def check_no_green_threads() -> None:
    """Raise PluginError if this thread, which never switches, has started a greenlet."""
    for thread in threading.enumerate():
        is_here = thread.native_id == threading.get_native_id()
        if is_here and not isinstance(thread, (native.Thread, ForeignThread)):
            raise PluginError(
                f"gevent has made a plugin's thread {thread.name!r} a greenlet, which "
                "would never run; use the shipped backends and log under gevent, or "
                "change the plugin to use plugin_tools.native.Thread"
            )
