"""Closes connections that may still have data to send."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Set
from typing import Protocol

from revstore_net.listen import CLOSE_S

INTERRUPTS = (KeyboardInterrupt, SystemExit)
"""Exceptions that a signal can raise between any two instructions. A connection may
then have processed only half of something, so it is closed and another one is opened.
"""


class Connection(Protocol):
    """A connection that can be closed."""

    closed: asyncio.Future[None]
    """Done when the connection is closed."""

    def close(self) -> None:
        """Send the queued data and close."""
        ...

    def abort(self) -> None:
        """Close immediately and drop the queued data."""
        ...


async def close_all(
    connections: Set[Connection], others: Iterable[asyncio.Future[None]] = ()
) -> None:
    """Close connections, by force after a timeout, and wait for ``others`` as well.

    ``connections`` is the owner's own set; connections remove themselves when closed.
    """
    waits = [*others, *(connection.closed for connection in connections)]
    if not waits:
        return
    for connection in tuple(connections):
        connection.close()
    _, late = await asyncio.wait(waits, timeout=CLOSE_S)
    for connection in tuple(connections):
        connection.abort()
    # An aborted connection is notified in the next loop iteration.
    if late:
        await asyncio.wait(late, timeout=2 * CLOSE_S)
