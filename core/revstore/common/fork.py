"""Disables objects in a forked child.

``os.fork`` copies all of a process's memory but only the calling thread, so the child
inherits locks held by threads that no longer exist, and shares files and sockets with
its parent. Objects that own such resources register here and reject calls in the child.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
import weakref
from contextlib import suppress
from typing import Protocol

from revstore.common import native


class Forkable(Protocol):
    def after_fork_in_child(self) -> None:
        """Make all later calls fail, without acquiring a lock."""


_forkables: weakref.WeakSet[Forkable] = weakref.WeakSet()

no_fork = native.RLock()
"""Held to block forks between opening a descriptor and storing it."""


def guard_forks(target: Forkable) -> None:
    """Call ``target.after_fork_in_child`` after each fork; holds a weak reference."""
    _forkables.add(target)


def make_immortal(target: object) -> None:
    """Prevent an object from being destroyed.

    An inherited object's destructor could wait for threads that no longer exist, or
    modify the parent's files.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(target))


def _disable_all_in_child() -> None:
    for target in list(_forkables):
        # If one callback fails, still run the others.
        with suppress(Exception):
            target.after_fork_in_child()


def _abandon_imports() -> None:
    """Forget the imports that our threads had begun, or the child would wait for them."""
    lost_threads = native.running - {threading.get_ident()}
    native.running.clear()
    locks = getattr(sys.modules["_frozen_importlib"], "_module_locks", {})
    for name, lock in list(locks.items()):
        if getattr(lock(), "owner", None) in lost_threads:
            locks.pop(name, None)
            spec = getattr(sys.modules.get(name), "__spec__", None)
            if getattr(spec, "_initializing", False):
                del sys.modules[name]


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_abandon_imports)
    # The child's exit must not wait for threads that only the parent has.
    os.register_at_fork(after_in_child=native.in_hub.clear)
    os.register_at_fork(after_in_child=_disable_all_in_child)
    # Register these separately, because servers written in C may only call the child's
    # hooks.
    os.register_at_fork(
        before=no_fork.acquire,
        after_in_parent=no_fork.release,
        after_in_child=no_fork.release,
    )
