"""Finds the hosts in the URL that are the primary.

A primary that was replaced may boot again and accept writes. Every promotion starts a
higher timeline, so a server is rejected once a higher timeline of its database has been
seen.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cache
from math import inf
from typing import Any, NamedTuple

from psycopg.errors import FeatureNotSupported

from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore_postgres.parameters import split_hosts
from revstore_postgres.session import CLOSED, Session
from revstore_postgres.statements import IS_PRIMARY

GRACE_S = 1.0
"""How long to wait for the other hosts once a primary has responded."""

_ROLE = f"SELECT {IS_PRIMARY}, pg_backend_pid()"
_TIMELINE = """
    SELECT system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8)
    FROM pg_control_system()"""


class Primary(NamedTuple):
    """A session with a server that accepts writes."""

    host: int
    """Its position in the URL."""
    session: Session
    system: int
    """Shared by a server, its standbys and its copies; 0 if it is not disclosed."""
    timeline: int


@dataclass
class _Knowledge:
    """All clients in a process share this, so that they choose the same host."""

    first: int = 0
    """The host to prefer."""
    timelines: dict[int, int] = field(default_factory=dict)
    """The highest timeline of each system."""


@cache
def _knowledge_of(hosts: str) -> _Knowledge:
    return _Knowledge()


class Primaries:
    """Connects to all hosts at once. Only ``close`` is thread-safe."""

    def __init__(self, parameters: Mapping[str, Any], timeout_s: float) -> None:
        """Raises: ConfigError."""
        self._parameters = parameters
        self._timeout_s = timeout_s
        self._hosts = split_hosts(parameters)
        self.names = [":".join(host.values()) for host in self._hosts]
        self._known = _knowledge_of(",".join(self.names))
        self._changed = threading.Condition()
        self._results: dict[int, Primary | RevstoreError] | None = None
        """The current search's result for each host."""
        self._is_closed = False

    def find(self, *, patient: bool = False) -> list[Primary]:
        """Return at least one primary, the preferred one first. Close them all.

        If ``patient``, or at first, this waits for every host to respond or time out.

        Raises: Unavailable, ConfigError.
        """
        known, found, problems = self._known, [], []
        results = self._search(patient or not known.timelines)
        for host, result in sorted(results.items()):
            if not isinstance(result, Primary):
                problems.append(result)
            elif not self.is_current(result):
                result.session.close()
                problems.append(self._replaced(host))
            else:
                found.append(result)
        if found:
            count = len(self._hosts)
            return sorted(found, key=lambda item: (item.host - known.first) % count)
        is_rejected = any(isinstance(problem, ConfigError) for problem in problems)
        text = "; ".join(map(str, problems)) or CLOSED
        raise ConfigError(text) if is_rejected else Unavailable(text)

    def is_current(self, result: Primary | RevstoreError) -> bool:
        """Return whether this is a primary that is not known to have been replaced."""
        timelines = self._known.timelines
        return (
            isinstance(result, Primary) and result.timeline >= timelines[result.system]
        )

    def prefer(self, host: int) -> None:
        """Start later searches with this position in the URL, which wraps around."""
        self._known.first = host

    def close(self) -> None:
        """End the current search and all later ones."""
        with self._changed:
            self._is_closed = True
            self._changed.notify()

    def _replaced(self, host: int) -> Unavailable:
        return Unavailable(
            f"PostgreSQL at {self.names[host]} was replaced by a promoted standby; if "
            "you have gone back to it on purpose, restart the members"
        )

    def _search(self, patient: bool) -> dict[int, Primary | RevstoreError]:
        results: dict[int, Primary | RevstoreError] = {}
        deadline = inf
        with self._changed:
            self._results = results
            for host in range(0 if self._is_closed else len(self._hosts)):
                # Neither connecting nor a name lookup can be interrupted.
                threading.Thread(
                    target=self._attempt,
                    args=(host, results),
                    name="revstore-postgres-connect",
                    daemon=True,
                ).start()
            while len(results) < len(self._hosts) and not self._is_closed:
                now = time.monotonic()
                if not patient and any(map(self.is_current, results.values())):
                    deadline = min(deadline, now + GRACE_S)
                if now >= deadline:
                    break
                self._changed.wait(min(deadline - now, threading.TIMEOUT_MAX))
            self._results = None
        return results

    def _attempt(self, host: int, results: dict[int, Primary | RevstoreError]) -> None:
        result: Primary | RevstoreError
        try:
            result = self._connect(host)
        except RevstoreError as exc:
            result = exc
        except Exception as exc:  # The search must end whatever the driver raises.
            result = Unavailable(f"PostgreSQL: {exc!r}")
        with self._changed:
            if isinstance(result, Primary):
                timelines, system = self._known.timelines, result.system
                timelines[system] = max(timelines.get(system, 0), result.timeline)
            if results is self._results:
                results[host] = result
                self._changed.notify()
            elif isinstance(result, Primary):
                result.session.close()

    def _connect(self, host: int) -> Primary:
        parameters = {**self._parameters, **self._hosts[host]}
        # The second attempt lets libpq try a name's other addresses. It cannot be the
        # only one, because PgBouncer keeps announcing a promoted server as a standby.
        for extra in ({}, {"target_session_attrs": "read-write"}):
            session = Session(extra | parameters, self._timeout_s)
            with ExitStack() as on_failure:
                on_failure.callback(session.close)
                system, timeline = 0, "0"
                try:
                    [(is_primary, backend_pid)] = session.run(_ROLE)
                except ConfigError as exc:
                    # A standby's response to any query if the default is serializable.
                    if isinstance(exc.__cause__, FeatureNotSupported):
                        continue
                    raise
                if not is_primary:
                    continue
                try:
                    [(system, timeline)] = session.run(_TIMELINE)
                except RevstoreError:  # Some managed services hide these functions.
                    session.run(_ROLE)  # Fails if the connection was the problem.
                session.prepare_if_direct(backend_pid)
                on_failure.pop_all()
                return Primary(host, session, system, int(timeline, 16))
        raise Unavailable(f"PostgreSQL at {self.names[host]} is read-only")
