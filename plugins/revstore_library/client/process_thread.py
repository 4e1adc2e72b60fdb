"""Gives a synchronous client a thread in each process that uses it."""

from __future__ import annotations

import secrets
from typing import Any

from revstore.errors import ClosedError
from revstore_library.client.connection import ResourceOwner
from revstore_library.client.loopthread import LoopThread
from revstore_library.client.pool import CLOSED

UNPICKLED_MAX = 8

_unpickled: dict[str, ProcessThread] = {}
"""The latest stay open, so that a pool's worker does not log in for each task."""


class ProcessThread:
    """Shared by the copies that ``with_options`` returns."""

    def __init__(
        self, owner: ResourceOwner, thread: LoopThread | None, token: str = ""
    ) -> None:
        self.owner = owner
        self._thread = thread
        self._successors: dict[LoopThread | None, LoopThread] = {}
        self._token = token or secrets.token_hex(8)
        """The same in all copies that pickle has made."""

    def get(self) -> LoopThread:
        """Return this process's thread, which starts on demand. Raises: ClosedError."""
        thread = self._thread
        while thread is None or thread.forked:
            if self.owner.is_closed:
                raise ClosedError(CLOSED)
            # Of several threads, one wins. A lock could deadlock in a signal handler.
            thread = self._successors.setdefault(thread, LoopThread(""))
            thread.set_cleanup(self.owner.close)
            self._thread = thread
        return thread

    def close(self) -> None:
        self.owner.is_closed = True
        if self._thread is not None:
            self._thread.close()

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (self._token, self.owner)


def _unpickle(token: str, owner: ResourceOwner) -> ProcessThread:
    thread = _unpickled.pop(token, None)
    if thread is None or thread.owner.is_closed or thread.owner.urls != owner.urls:
        thread = ProcessThread(owner, None, token)
    _unpickled[token] = thread
    for old in list(_unpickled)[:-UNPICKLED_MAX]:
        _unpickled.pop(old, None)
    return thread
