"""One connection to one PostgreSQL server or pooler, which never blocks for long.

Invariants:

1. Every statement is its own transaction, so a paused member holds no locks.
2. A statement returns only if the server's durability settings were honored.
3. A statement that is overdue is abandoned by shutting down the socket. Canceling it
   would need a server that responds, and would cut short its wait for a standby.
4. No statement depends on an earlier one. Behind a pooler, none leaves any state.
"""

from __future__ import annotations

import os
import re
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import Any

import psycopg
from psycopg import errors

from revstore.errors import ConfigError, RevstoreError, Unavailable

Row = tuple[Any, ...]

ATTEMPTS_MAX = 8
"""Attempts per statement if the server rolls it back to resolve a conflict."""
WATCHDOG_INTERVAL_S = 0.25
CLOSED = "PostgreSQL: the connection is closed"

_TO_PRIMARY = b"/*NO LOAD BALANCE*/ "
"""Keeps Pgpool-II from sending a query to a standby."""
_ROLLED_BACK = (errors.SerializationFailure, errors.DeadlockDetected)
_REJECTED_STATES = ("0A", "22021", "22P05", "28", "3D", "3F", "42501")
"""SQLSTATE prefixes of errors that retrying does not cure."""
_REJECTED = re.compile(
    "authentication failed|no password supplied|does not exist|pg_hba|certificate"
    "|not support SSL|permission denied|invalid .*value|no such (database|user)"
    "|unsupported startup parameter|conversion between"
)
"""The same for connecting, where libpq has no codes."""


class MissingTablesError(Unavailable):
    """The server that ran the statement does not have the plugin's tables."""


class Session:
    """Runs statements one at a time. Only ``interrupt`` is thread-safe."""

    def __init__(self, parameters: Mapping[str, Any], timeout_s: float) -> None:
        """Connect, which cannot be interrupted. Raises: Unavailable, ConfigError."""
        try:
            connection = psycopg.connect(
                autocommit=True, prepare_threshold=None, **parameters
            )
        except (psycopg.Error, OSError, UnicodeError) as exc:
            raise _connect_error(exc) from exc
        connection.add_notice_handler(self._on_notice)
        self._cursor = connection.cursor(binary=True)
        self._timeout_s = timeout_s
        self._warning = ""
        self._deadline = inf
        self._closed = threading.Event()
        self._socket_lock = threading.Lock()
        try:
            # A duplicate of libpq's socket, which other threads can safely shut down.
            self._socket = socket.socket(fileno=os.dup(connection.fileno()))
        except OSError as exc:
            connection.close()
            raise Unavailable(f"PostgreSQL: {exc}") from exc
        name = "revstore-postgres-watchdog"
        threading.Thread(target=self._watch, name=name, daemon=True).start()

    def prepare_if_direct(self, backend_pid: int) -> None:
        """Let the server cache its plans, if that process is this session's own.

        A pooler that shares its connections announces a process ID that it makes up.
        """
        connection = self._cursor.connection
        if connection.info.backend_pid == backend_pid:
            # A cached plan must not scan a table just because it is still tiny.
            self.run("SET random_page_cost = 0.5")
            connection.prepare_threshold = 2

    def run(self, statement: str, values: Mapping[str, Any] | None = None) -> list[Row]:
        """Run a statement and return its rows. Raises: Unavailable, ConfigError."""
        try:
            for _ in range(ATTEMPTS_MAX - 1):
                with suppress(*_ROLLED_BACK):
                    return self._execute(statement, values)
            return self._execute(statement, values)
        except (psycopg.Error, OSError) as exc:
            raise self._translate(exc) from exc
        finally:
            self._deadline = inf

    def interrupt(self) -> None:
        """Fail the current statement and all later ones."""
        with self._socket_lock, suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Disconnect."""
        self._closed.set()
        self._cursor.connection.close()
        with self._socket_lock:
            self._socket.close()

    def _execute(self, statement: str, values: Mapping[str, Any] | None) -> list[Row]:
        cursor = self._cursor
        self._warning = ""
        self._deadline = time.monotonic() + self._timeout_s
        query = _TO_PRIMARY + statement.encode()
        if values is None:
            cursor.execute(query, prepare=False, binary=False)  # May be several.
        else:
            cursor.execute(query, values)
        if self._warning:
            raise psycopg.OperationalError(self._warning)
        return [] if cursor.rownumber is None else cursor.fetchall()

    def _on_notice(self, notice: errors.Diagnostic) -> None:
        # If the wait for a standby is canceled, the commit "succeeds" with a warning.
        is_warning = notice.severity_nonlocalized == "WARNING"
        in_syncrep = notice.source_function == "SyncRepWaitForLSN"
        if is_warning and in_syncrep:
            self._warning = notice.message_primary or "the commit was not replicated"

    def _translate(self, exc: Exception) -> RevstoreError:
        if isinstance(exc, errors.UndefinedTable):
            return MissingTablesError(_describe(exc))
        if time.monotonic() >= self._deadline:
            return Unavailable(f"PostgreSQL did not respond in {self._timeout_s:g} s")
        if f"{getattr(exc, 'sqlstate', '')}".startswith(_REJECTED_STATES):
            return ConfigError(f"{_describe(exc)}; check the postgres options")
        return Unavailable(_describe(exc))

    def _watch(self) -> None:
        while not self._closed.wait(WATCHDOG_INTERVAL_S):
            if time.monotonic() >= self._deadline:
                self.interrupt()


def _describe(exc: Exception) -> str:
    return f"PostgreSQL: {' '.join(f'{exc}'.split())}"


def _connect_error(exc: Exception) -> RevstoreError:
    text = _describe(exc)
    if "unsupported startup parameter" in text:
        return ConfigError(
            f"{text}; the connection pooler cannot pass it on, so remove it from "
            "postgres.url; postgres.schema selects a schema"
        )
    if _REJECTED.search(text) or _names_the_login(exc) or isinstance(exc, UnicodeError):
        return ConfigError(f"{text}; check postgres.url")
    return Unavailable(text)


def _names_the_login(exc: Exception) -> bool:
    """Return whether the server objects to the role or the database, in any language."""
    failed = getattr(exc, "pgconn", None)
    _, _, text = f"{exc}".partition(" failed: connection to server ")
    _, _, text = text.partition(" failed: ")  # The host may have the same name.
    if failed is None or re.search("too many|not currently accepting|disabled", text):
        return False
    names = (name.decode(errors="replace") for name in (failed.user, failed.db) if name)
    return any(
        re.search(f'["\xab\xbb] ?{re.escape(n)} ?["\xab\xbb]', text) for n in names
    )
