"""The system's threads, locks and clocks, whatever gevent and freezegun have patched.

revstore's threads block in C, so they cannot be greenlets, and their timers must keep
running. Everything that they share comes from here, whether the patch is applied before
this import or after it. Only a caller's wait cooperates with gevent: ``make_waiter``.
"""

from __future__ import annotations

import sys
import threading
from _queue import Empty, SimpleQueue
from _thread import LockType
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from operator import attrgetter
from typing import TYPE_CHECKING, Any, TypeVar

from revstore.errors import PluginError, UsageError

if TYPE_CHECKING:
    from revstore.common.greenlets import GreenWaiter

__all__ = [
    "Empty", "Event", "Lock", "RLock", "SimpleQueue", "Thread", "get_ident",
    "is_green", "monotonic", "perf_counter", "sleep", "time",
]  # fmt: skip

T = TypeVar("T")

HUB_WAIT_S = 10.0
"""How long the exit waits for threads in their hubs; a plugin's greenlet may block one."""
HUB_POLL_S = 0.001

running: set[int] = set()
"""The ID by which the standard library knows each running ``Thread``."""
in_hub: set[int] = set()
"""The threads that run their gevent hub now, or are about to."""
_is_exiting = False


def internal(package: str, owner: object, name: str) -> Any:
    """Return a private attribute of another package; see docs/design/internals.md.

    Raises: ImportError.
    """
    try:
        return attrgetter(name)(owner)
    except AttributeError:
        raise ImportError(
            f"revstore does not support this version of {package}, which has no {name}; "
            f"upgrade revstore, or use an earlier {package}"
        ) from None


def is_green() -> bool:
    """Return whether gevent has patched the standard library."""
    return bool(_replaced_by_gevent())


def _replaced_by_gevent() -> dict[str, dict[str, Any]]:
    # Another thread may be halfway through importing the module.
    return getattr(sys.modules.get("gevent.monkey"), "saved", {})


def original(module: str, name: str) -> Any:
    """Return an attribute of a standard module, as it was before any patch."""
    value = getattr(import_module(module), name, None)
    if module == "time":
        value = getattr(sys.modules.get("freezegun.api"), f"real_{name}", value)
    return _replaced_by_gevent().get(module, {}).get(name, value)


if TYPE_CHECKING:
    from threading import Lock as Lock
    from threading import RLock as RLock
    from threading import local as local
else:
    Lock = original("_thread", "allocate_lock")
    RLock = original("_thread", "RLock")
    local = original("_thread", "_local")

get_ident: Callable[[], int] = original("_thread", "get_ident")
start_new_thread: Callable[..., int] = original("_thread", "start_new_thread")
sleep: Callable[[float], None] = original("time", "sleep")
# freezegun searches every module for the clocks themselves, so they are wrapped.
monotonic: Callable[[], float] = partial(original("time", "monotonic"))
perf_counter: Callable[[], float] = partial(original("time", "perf_counter"))
time: Callable[[], float] = partial(original("time", "time"))


class Event:
    """Like ``threading.Event``, for one waiting thread."""

    def __init__(self) -> None:
        self._unset = Lock()
        self.clear()

    def set(self) -> None:
        with suppress(RuntimeError):  # It is set already.
            self._unset.release()

    def clear(self) -> None:
        self._unset.acquire(False)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Return False on timeout."""
        is_set = self._unset.acquire(True, -1 if timeout_s is None else timeout_s)
        if is_set:
            self.set()
        return is_set


class Thread(threading.Thread):
    """A thread that is never a greenlet. Use only ``start`` and ``join``."""

    _ended: Event | None = None

    def start(self) -> None:
        if is_green():
            self._ended = Event()
            start_new_thread(self.run, ())
        else:
            super().start()

    def run(self) -> None:
        ident = threading.get_ident()
        running.add(ident)
        try:
            super().run()
        finally:
            running.discard(ident)
            if self._ended is not None:
                self._ended.set()
            if is_green():
                from revstore.common.greenlets import destroy_hub

                _enter_hub(destroy_hub)

    def join(self, timeout: float | None = None) -> None:
        if self._ended is None:
            super().join(timeout)
        else:
            self._ended.wait(timeout)

    def _delete(self) -> None:
        # The base class asks for the thread's ID again, and after a patch gets another.
        vars(threading).get("_active", {}).pop(self.ident, None)


def make_waiter() -> LockType | GreenWaiter:
    """Return a held lock, on which a caller waits until any thread releases it."""
    lock = Lock()
    lock.acquire()
    if "gevent" in sys.modules and is_green():
        from revstore.common.greenlets import GreenWaiter

        return GreenWaiter(lock)
    return lock


def finish_closes() -> None:
    """Call this now and then on a native thread that creates sockets.

    A patched socket gives the thread a hub, to which ``os.close`` then leaves its work.
    """
    if is_green():
        from revstore.common.greenlets import run_hub

        _enter_hub(run_hub)


def _enter_hub(work: Callable[[], None]) -> None:
    """Call ``work``, which switches to this thread's hub, unless the program is exiting."""
    # Register before the check, so that ``leave_hubs`` sees every thread that passes it.
    in_hub.add(get_ident())
    try:
        if not _is_exiting:
            work()
    finally:
        in_hub.discard(get_ident())


def leave_hubs() -> None:
    """At exit, wait until our threads have left their hubs, and keep them out.

    CPython ends a daemon thread by unwinding its stack. A hub is a greenlet, whose stack
    cannot be unwound, so the process would crash.
    """
    global _is_exiting
    _is_exiting = True
    deadline = monotonic() + HUB_WAIT_S
    while in_hub and monotonic() < deadline:
        sleep(HUB_POLL_S)


def check_threads() -> None:
    """Raise UsageError if this process cannot run revstore's threads."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        raise UsageError(
            "eventlet has replaced this program's threads with greenlets, and revstore "
            "needs real ones; use gevent, or eventlet.monkey_patch(thread=False)"
        )


def check_no_green_threads() -> None:
    """Raise PluginError if this thread, which never switches, has started a greenlet."""
    foreign_thread = internal("Python", threading, "_DummyThread")
    for thread in threading.enumerate():
        is_here = thread.native_id == threading.get_native_id()
        if is_here and not isinstance(thread, (Thread, foreign_thread)):
            raise PluginError(
                f"gevent has made a plugin's thread {thread.name!r} a greenlet, which "
                "would never run; use the shipped backends and log under gevent, or "
                "change the plugin to use plugin_tools.native.Thread"
            )


def get_within(queue: SimpleQueue[T], timeout_s: float) -> T:
    """Return the next item. Only one thread may get items. Raises: Empty.

    Before CPython 3.13, a timed ``get`` after a successful one first retakes the queue's
    lock, and waits forever if the timeout has passed by then. An untimed ``get`` retakes
    the lock harmlessly.
    """
    try:
        return queue.get(False)
    except Empty:
        pass
    return queue.get(True, timeout_s)
