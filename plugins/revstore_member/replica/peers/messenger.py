"""How a process asks others at their peer URLs, without being linked to them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol

from revstore.interfaces.ports import Clock


class Messenger(Protocol):
    """A process's access to time and to its peers."""

    @property
    def clock(self) -> Clock: ...
    async def sleep(self, time_s: float) -> None: ...
    async def ask(self, urls: Collection[str], query: bytes) -> Mapping[str, bytes]:
        """Ask all URLs at once, and return the responses that arrive in time."""
