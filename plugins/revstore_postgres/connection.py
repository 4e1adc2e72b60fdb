"""A PostgreSQL connection that reconnects on demand and never blocks for long.

Invariants:

1. Every statement is its own transaction, so a paused member holds no locks.
2. A statement returns only if the server's durability settings were honored. Any other
   outcome closes the connection and raises.
3. A statement that is overdue is abandoned by shutting down the socket. Canceling it
   would need a server that responds, and would cut short its wait for a standby.
"""

from __future__ import annotations

import os
import re
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from math import ceil, inf
from typing import Any

import psycopg
from psycopg import errors
from psycopg.conninfo import conninfo_to_dict

from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore_postgres.options import PostgresOptions

Row = tuple[Any, ...]

ATTEMPTS_MAX = 8
"""Attempts per statement if the server rolls it back to resolve a conflict."""
WATCHDOG_INTERVAL_S = 0.25

_ROLLED_BACK = (errors.SerializationFailure, errors.DeadlockDetected)
_REJECTED = re.compile(
    "authentication failed|no password supplied|does not exist|pg_hba|certificate"
    "|not support SSL|permission denied|invalid .*value|no schema has been selected"
)
"""Errors that retrying does not cure. libpq has no codes for connection errors."""
_COMMIT_LEVEL = "SELECT setting FROM pg_settings WHERE name = 'synchronous_commit'"


class MissingTablesError(Unavailable):
    """The plugin's tables have not been created."""


class Connection:
    """Runs statements one at a time. Only ``close`` is thread-safe."""

    def __init__(self, options: PostgresOptions) -> None:
        """Raises: ConfigError."""
        self._timeout_s = options.timeout_s
        self._parameters = connection_parameters(options)
        self._cursor: psycopg.Cursor[Row] | None = None
        self._warning = ""
        self._running = threading.Lock()
        self._socket_lock = threading.Lock()
        self._socket: socket.socket | None = None
        """A duplicate of libpq's socket, which other threads can safely shut down."""
        self._deadline = inf
        self._closed = threading.Event()
        self._watchdog: threading.Thread | None = None

    def run(self, statement: str, values: Mapping[str, Any] | None = None) -> list[Row]:
        """Run a statement and return its rows. Raises: Unavailable, ConfigError."""
        try:
            with self._running:
                return self._run(statement, values)
        finally:
            if self._closed.is_set():
                self._disconnect_if_idle()

    def close(self) -> None:
        """Disconnect, and fail the current statement and all later ones."""
        self._closed.set()
        self._interrupt()
        self._disconnect_if_idle()
        if self._watchdog is not None:
            self._watchdog.join()

    def _run(self, statement: str, values: Mapping[str, Any] | None) -> list[Row]:
        try:
            cursor = self._cursor or self._connect()
            for _ in range(ATTEMPTS_MAX - 1):
                with suppress(*_ROLLED_BACK):
                    return self._execute(cursor, statement, values)
            return self._execute(cursor, statement, values)
        except (psycopg.Error, OSError) as exc:
            error = self._translate(exc)
            self._disconnect()
            raise error from exc
        finally:
            self._deadline = inf

    def _execute(
        self,
        cursor: psycopg.Cursor[Row],
        statement: str,
        values: Mapping[str, Any] | None = None,
    ) -> list[Row]:
        self._warning = ""
        self._deadline = time.monotonic() + self._timeout_s
        if self._closed.is_set():
            raise psycopg.OperationalError("the connection is closed")
        cursor.execute(statement.encode(), values)
        if self._warning:
            raise psycopg.OperationalError(self._warning)
        return [] if cursor.rownumber is None else cursor.fetchall()

    def _connect(self) -> psycopg.Cursor[Row]:
        if self._closed.is_set():
            raise psycopg.OperationalError("the connection is closed")
        connection = psycopg.connect(autocommit=True, **self._parameters)
        self._cursor = cursor = connection.cursor(binary=True)
        connection.add_notice_handler(self._on_notice)
        with self._socket_lock:
            self._socket = socket.socket(fileno=os.dup(connection.fileno()))
        if self._watchdog is None:
            watchdog = threading.Thread(
                target=self._watch, name="revstore-postgres-watchdog", daemon=True
            )
            watchdog.start()
            self._watchdog = watchdog
        # Abandoned statements must not pile up on the server, waiting for a lock.
        self._execute(cursor, f"SET statement_timeout = {ceil(self._timeout_s * 1000)}")
        # Set even if it is the default, which a reload of the configuration can change.
        for (level,) in self._execute(cursor, _COMMIT_LEVEL):
            safe_level = "remote_apply" if level == "remote_apply" else "on"
            self._execute(cursor, f"SET synchronous_commit = {safe_level}")
        self._execute(cursor, "SET client_min_messages = warning")  # For _on_notice.
        return cursor

    def _on_notice(self, notice: errors.Diagnostic) -> None:
        # If the wait for a standby is canceled, the commit "succeeds" with a warning.
        is_warning = notice.severity_nonlocalized == "WARNING"
        in_syncrep = notice.source_function == "SyncRepWaitForLSN"
        if is_warning and in_syncrep:
            self._warning = notice.message_primary or "the commit was not replicated"

    def _translate(self, exc: Exception) -> RevstoreError:
        text = " ".join(f"{exc}".split())
        if isinstance(exc, errors.UndefinedTable):
            return MissingTablesError(f"PostgreSQL: {text}")
        if time.monotonic() >= self._deadline:
            return Unavailable(f"PostgreSQL did not respond in {self._timeout_s:g} s")
        if _REJECTED.search(text):
            return ConfigError(f"PostgreSQL: {text}; check postgres.url")
        return Unavailable(f"PostgreSQL: {text}")

    def _watch(self) -> None:
        while not self._closed.wait(WATCHDOG_INTERVAL_S):
            if time.monotonic() >= self._deadline:
                self._interrupt()

    def _interrupt(self) -> None:
        with self._socket_lock, suppress(OSError):
            if self._socket is not None and self._deadline != inf:
                self._socket.shutdown(socket.SHUT_RDWR)

    def _disconnect_if_idle(self) -> None:
        if self._running.acquire(blocking=False):
            try:
                self._disconnect()
            finally:
                self._running.release()

    def _disconnect(self) -> None:
        cursor, self._cursor = self._cursor, None
        if cursor is not None:
            cursor.connection.close()
        with self._socket_lock:
            if self._socket is not None:
                self._socket.close()
                self._socket = None


def connection_parameters(options: PostgresOptions) -> dict[str, Any]:
    """Return libpq's parameters: the URL's, then the environment's, then our defaults.

    Raises: ConfigError.
    """
    try:
        given = conninfo_to_dict(options.url)
    except (psycopg.Error, ValueError):
        # libpq's message quotes the text that it rejects, which may be the password.
        raise ConfigError(
            "postgres.url is not a valid connection string; use the form "
            "postgresql://USER@HOST:5432/DATABASE, and percent-encode any password"
        ) from None
    if "@" in f"{given.get('host', '')}{given.get('port', '')}".lstrip("@"):
        raise ConfigError("postgres.url has more than one @; write it as %40")
    if not re.fullmatch(r"[\d,]*", f"{given.get('port', '')}"):
        raise ConfigError(
            "the port in postgres.url is not a number; percent-encode any password"
        )
    defaults = {
        "PGCONNECT_TIMEOUT": ("connect_timeout", ceil(options.timeout_s)),
        "PGAPPNAME": ("application_name", "revstore"),
        # A standby may lag behind, which would look like lost entries.
        "PGTARGETSESSIONATTRS": ("target_session_attrs", "read-write"),
    }
    unset = dict(pair for name, pair in defaults.items() if name not in os.environ)
    return unset | given
