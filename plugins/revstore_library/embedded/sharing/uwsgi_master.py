"""Takes uWSGI's master out of its shared stores before it forks.

The master forks without the GIL and without Python's hooks. If a store's thread held
the GIL at that moment, the worker would wait for it forever. An idle worker would also
keep the master's locks and sockets. The C library's own hook runs before every fork.
"""

from __future__ import annotations

import ctypes
import os
import sys
from functools import cache
from typing import Any, Protocol
from weakref import WeakSet

from revstore.common import logs, native
from revstore.common.fork import make_immortal, runs_hooks

LOG = logs.get(__name__)

THREADS_WAIT_S = 1.0
"""Limits the wait for the stores' threads, since clients have such threads too."""
POLL_S = 0.01


class Leavable(Protocol):
    def leave_until_next_call(self) -> None:
        """End the store's threads, and release its locks and sockets."""


_shells: WeakSet[Leavable] = WeakSet()


def leave_before_forks(shell: Leavable) -> None:
    """Register a shell, if this process has yet to fork uWSGI's workers."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "worker_id"):
        return
    if not uwsgi.has_threads:
        _warn_of_threads()
    if uwsgi.worker_id() == 0:
        _shells.add(shell)
        _install_hook(os.getpid())


@cache
def _warn_of_threads() -> None:
    LOG.warn(
        "start uWSGI with --enable-threads; otherwise an idle worker that owns a "
        "shared store does not answer the other processes"
    )


@cache
def _install_hook(master_pid: int) -> None:
    def before_fork() -> None:
        if os.getpid() != master_pid:
            return
        # Such forks hold the GIL, and possibly locks that closing a store would need.
        is_from_python = sys._getframe().f_back is not None
        if not is_from_python and not runs_hooks():
            _leave_all()

    hook = ctypes.CFUNCTYPE(None)(before_fork)
    make_immortal(hook)
    libc = ctypes.CDLL(None)
    # In glibc, ``pthread_atfork`` is a static wrapper of this function.
    register = getattr(libc, "__register_atfork", None) or libc.pthread_atfork
    register(hook, None, None, None)


def _leave_all() -> None:
    if not _shells:
        return
    for shell in list(_shells):
        shell.leave_until_next_call()
    _shells.clear()
    # A thread still runs Python for a moment after it has reported its end.
    deadline = native.monotonic() + THREADS_WAIT_S
    while native.running and native.monotonic() < deadline:
        native.sleep(POLL_S)
    native.sleep(POLL_S)
