"""Helpers for the tests of the log in PostgreSQL and of its failover."""

from __future__ import annotations

from revstore.interfaces.external_log import ExternalLog, LogBatch
from revstore_postgres.temporary import (
    LocalServer,
)
from tests.support.process import wait_for
from tests.support.servers.postgres import (
    query,
)

TERM = 5


def lost_marks(server: LocalServer) -> list[str]:
    """Return the reason for each store that is marked as lost."""
    return [
        row[0] for row in query(server, "SELECT lost FROM revstore_stores") if row[0]
    ]


def require_standby(primary: LocalServer) -> None:
    """Make commits wait for a standby, and wait until one is attached."""
    query(primary, "ALTER SYSTEM SET synchronous_standby_names = '*'")
    query(primary, "SELECT pg_reload_conf()")
    attached = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
    wait_for(lambda: query(primary, attached), "a synchronous standby")


def failover_url(primary: LocalServer, standby: LocalServer) -> str:
    """Return a URL for whichever of two servers accepts writes."""
    return url_at(primary, primary.port, standby.port)


def url_at(server: LocalServer, *ports: int) -> str:
    """Return a server's URL with other ports, such as those of poolers."""
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    return server.url.replace(f"127.0.0.1:{server.port}/", f"{hosts}/")


def lead(log: ExternalLog) -> ExternalLog:
    """Create the store and claim ``TERM``."""
    assert log.create(7)
    assert log.claim(log.head(), TERM, 1)
    return log


def batch(index: int, data: bytes = b"data") -> LogBatch:
    return LogBatch(TERM, TERM if index > 1 else 0, index, index, data)
