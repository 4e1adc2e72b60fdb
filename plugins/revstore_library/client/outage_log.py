"""Logs the start and the end of an outage, during which watches are merely quiet."""

from __future__ import annotations

from revstore.common import logs
from revstore_library.client.balancer import Health

LOG = logs.get(__name__)


class OutageLog:
    """Writes a line for each change, however long the outage lasts.

    The facts are in the text, because an application's handlers do not show fields.
    """

    def __init__(self) -> None:
        self._down: set[str] = set()
        """The endpoints that were up before."""
        self._reported = Health.HEALTHY
        """The cluster's health according to the last line about it."""

    def note_worse(self, url: str, health: Health, best: Health, failures: str) -> None:
        """``best`` is the health of the best endpoint; ``failures`` explains DOWN."""
        if health is Health.DOWN:
            self._down.add(url)
            LOG.info(f"lost the connection to {url}")
        if best < self._reported:
            self._reported = best
            cause = failures if best is Health.DOWN else "no endpoint has a leader"
            LOG.warn(f"{cause}; watches and leases keep trying")

    def note_better(self, url: str, health: Health) -> None:
        if url in self._down:
            self._down.remove(url)
            LOG.info(f"connected to {url} again")
        if health is Health.HEALTHY and self._reported is not Health.HEALTHY:
            self._reported = health
            LOG.warn(f"the outage is over: {url} serves again")
