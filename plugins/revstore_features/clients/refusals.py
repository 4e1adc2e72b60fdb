"""Delays refusals, because a client that gets one at once would retry at once.

Invariants:

1. The refusals of one name leave ``GAP_S`` apart, unless that would delay one for longer
   than ``DELAY_MAX_S``. A client that waits for its responses is slowed to that pace.
2. At most ``WAITING_MAX`` refusals of a name wait. Further ones leave at once, and the
   connections that caused them are not read for ``PAUSE_S``.
3. A connection that renews a lease is always read, or the lease would expire. To slow
   it down anyway, its refusals wait until there are ``RENEWER_WAITING_MAX``.
4. A call keeps its request while it waits, so a large one counts as several.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from revstore_features.clients.registry import ClientRegistry
from revstore_member.replica.shell_interface import Shell

GAP_S = 0.01
DELAY_MAX_S = 2.0
"""Below the usual deadlines, so that clients see the refusal instead of a timeout."""
WAITING_MAX = 2048
RENEWER_WAITING_MAX = 32_768
PAUSE_S = 0.5
BYTES_PER_REFUSAL = 2048


class Refusals:
    """The refusals of one name."""

    def __init__(self, shell: Shell, registry: ClientRegistry) -> None:
        self._shell = shell
        self._registry = registry
        self._random = Random(0)
        self._waiting = 0
        self.watch_bytes = 0
        """The memory that waits behind refusals on all Watch streams."""
        self._last_due = 0.0
        self._is_paused: dict[str, bool] = {}
        """By address, the outcome of each attempt within the last ``PAUSE_S``."""

    def refuse(self, address: str, send: Callable[[], None], size: int) -> None:
        """Call ``send``, later if possible. ``size`` is the request's, in bytes."""
        weight = 1 + size // BYTES_PER_REFUSAL
        if self._waiting < WAITING_MAX:
            self.delay(send, weight)
        elif self.maybe_pause(address) or self._waiting >= RENEWER_WAITING_MAX:
            send()
        else:
            self.delay(send, weight)

    def delay(self, work: Callable[[], None], weight: int = 1) -> None:
        """Run ``work`` at the name's next turn."""
        now = self._shell.clock.now()
        delay_s = max(self._last_due - now, 0) + GAP_S
        if delay_s <= DELAY_MAX_S:
            self._last_due = now + delay_s
        else:
            # With equal delays, the retries would hit the member all at once.
            delay_s = self._random.uniform(DELAY_MAX_S / 2, DELAY_MAX_S)

        def run() -> None:
            self._waiting -= weight
            work()

        self._waiting += weight
        self._shell.schedule(run, delay_s)

    def maybe_pause(self, address: str) -> bool:
        """Stop reading from a client, or return False because it renews a lease."""
        if address not in self._is_paused:
            # The question may open streams, and too many of them lead back here.
            self._is_paused[address] = False
            self._is_paused[address] = not self._registry.is_renewing(address)
            if self._is_paused[address]:
                for connection in self._registry.find(address):
                    connection.pause(PAUSE_S)
            self._shell.schedule(lambda: self._forget(address), PAUSE_S)
        return self._is_paused[address]

    def _forget(self, address: str) -> None:
        del self._is_paused[address]
