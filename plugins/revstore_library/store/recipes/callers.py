"""Identifies the caller of a lock object, through public interfaces only."""

from __future__ import annotations

import asyncio
import sys
import threading
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(eq=False)
class ThreadContext:
    """A thread, as long as it runs in one ``contextvars`` context or its copies.

    asyncio and AnyIO give each call in their pools a new context, so each call is a
    caller of its own.
    """

    thread: threading.Thread


_thread_context: ContextVar[ThreadContext] = ContextVar("revstore.thread_context")


def calling_task() -> object:
    """Return the running task; outside of one, the thread."""
    return _running_task() or calling_thread()


def calling_thread() -> object:
    """Return the object that stands for the running greenlet or thread."""
    greenlet = sys.modules.get("greenlet")
    if greenlet is not None and greenlet.getcurrent().parent is not None:
        return greenlet.getcurrent()
    thread = threading.current_thread()
    context = _thread_context.get(None)
    if context is not None and context.thread is thread:
        return context
    # The tasks of a loop are one caller, since a blocking wait stops them all.
    if thread is threading.main_thread() or _running_task() is not None:
        return thread
    context = ThreadContext(thread)
    _thread_context.set(context)
    return context


def _running_task() -> object | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
