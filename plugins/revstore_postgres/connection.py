"""A connection to whichever host in the URL is the primary.

After any failure, the next statement connects again and prefers the next host. A host
that responds but cannot commit is therefore left too.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import Any

from revstore.errors import RevstoreError, Unavailable
from revstore_postgres.options import PostgresOptions
from revstore_postgres.parameters import (
    connection_parameters,
    service_name,
    sets_search_path,
)
from revstore_postgres.primaries import Primaries, Primary
from revstore_postgres.session import CLOSED, MissingTablesError, Row


class Connection:
    """Runs statements one at a time. Only ``close`` is thread-safe."""

    def __init__(self, options: PostgresOptions) -> None:
        """Raises: ConfigError."""
        parameters = connection_parameters(options)
        self._primaries = Primaries(parameters, options.timeout_s)
        self.hosts = ",".join(sorted(self._primaries.names))
        if service := service_name(parameters):
            self.hosts = f"service={service} {self.hosts}".strip()
        self.sets_search_path = sets_search_path(parameters)
        self._primary: Primary | None = None
        self._running = threading.RLock()
        self._is_closed = False

    def run(self, statement: str, values: Mapping[str, Any] | None = None) -> list[Row]:
        """Run a statement and return its rows. Raises: Unavailable, ConfigError."""
        try:
            with self._running:
                return self._run(statement, values)
        finally:
            if self._is_closed:
                self._disconnect_if_idle()

    def choose(self, is_suitable: Callable[[], bool]) -> None:
        """Connect to each primary in turn, and stay with a suitable or the last one.

        Raises: Unavailable, ConfigError.
        """
        with self._running:
            self._disconnect()
            remaining = self._primaries.find(patient=True)
            try:
                while remaining:
                    self._disconnect()
                    self._use(remaining.pop(0))
                    if is_suitable():
                        break
            finally:
                for primary in remaining:
                    primary.session.close()
        if self._is_closed:
            self._disconnect_if_idle()

    def close(self) -> None:
        """Disconnect, and fail the current statement and all later ones."""
        self._is_closed = True
        self._primaries.close()
        self._disconnect_if_idle()
        if (primary := self._primary) is not None:
            primary.session.interrupt()

    def _run(self, statement: str, values: Mapping[str, Any] | None) -> list[Row]:
        primary = self._primary
        if primary is None or not self._primaries.is_current(primary):
            self._disconnect()
            primary, *others = self._primaries.find()
            for other in others:
                other.session.close()
            self._use(primary)
        if self._is_closed:
            self._disconnect()
            raise Unavailable(CLOSED)
        try:
            return primary.session.run(statement, values)
        except MissingTablesError:
            raise
        except RevstoreError:
            if not self._is_closed:
                self._primaries.prefer(primary.host + 1)
            self._disconnect()
            raise

    def _use(self, primary: Primary) -> None:
        self._primary = primary
        self._primaries.prefer(primary.host)

    def _disconnect_if_idle(self) -> None:
        if self._running.acquire(blocking=False):
            try:
                self._disconnect()
            finally:
                self._running.release()

    def _disconnect(self) -> None:
        primary, self._primary = self._primary, None
        if primary is not None:
            primary.session.close()
