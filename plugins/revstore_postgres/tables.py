"""Finds the schema of a store's tables, and runs statements on them.

A new store goes into the first schema on the search path. An existing one may be in a
later schema, so a member that has data also looks for its own store there.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore_postgres import statements as sql
from revstore_postgres.connection import Connection
from revstore_postgres.options import PostgresOptions
from revstore_postgres.session import MissingTablesError, Row

NAME_BYTES_MAX = 63
"""PostgreSQL cuts longer names short, which could make two of them equal."""


class _Place(NamedTuple):
    database: str
    schemas: list[str]
    """The schemas in which the store may be."""


class Tables:
    """The tables of one store. Methods raise Unavailable and ConfigError."""

    def __init__(self, connection: Connection, options: PostgresOptions) -> None:
        if len(options.schema.encode()) > NAME_BYTES_MAX or "\0" in options.schema:
            raise ConfigError(
                f"postgres.schema must be a name of at most {NAME_BYTES_MAX} bytes"
            )
        self._connection = connection
        self._options = options
        self._may_be_locked = False
        self._found_place: _Place | None = None
        self._found_schema = ""
        self.expected: int | None = None
        """The cluster ID to look for, or 0 for any; see ``ExternalLog.expect``."""

    def run(self, statement: str, **values: Any) -> list[Row]:
        """Run a statement for the store and return its rows."""
        schema = self._schema
        try:
            if self._may_be_locked:
                # Abandoned statements must not pile up behind a lock on a table.
                self._run_in(schema, sql.AWAIT_TABLES, None)
                self._may_be_locked = False
            return self._run_in(schema, statement, values)
        except Unavailable as exc:
            self._may_be_locked = not isinstance(exc, MissingTablesError)
            raise

    def select(self, statement: str, **values: Any) -> list[Row]:
        """Like ``run``, but treat tables that the primary does not have as empty."""
        try:
            return self.run(statement, **values)
        except MissingTablesError:
            if self._are_missing(self._schema):
                return []
            raise

    def create(self) -> None:
        """Create the tables, unless they exist."""
        schema = self._schema
        if not self._are_missing(schema):
            return
        for statement in sql.CREATE_TABLES:
            try:
                self._run_in(schema, statement, None)
            except Unavailable:
                # IF NOT EXISTS fails if another member is creating the same table.
                self._run_in(schema, statement, None)
        for statement in sql.DISABLE_COMPRESSION:
            with suppress(RevstoreError):
                self._run_in(schema, statement, None)

    def address(self) -> str:
        """Say where the tables are."""
        database, hosts = self._place.database, self._connection.hosts
        return f"schema {self._schema!r} of database {database!r} at {hosts!r}"

    def namesakes(self) -> list[str]:
        """Return the other schemas on the search path with a store of the same name."""
        others = [schema for schema in self._place.schemas if schema != self._schema]
        return [schema for schema in others if self._cluster_in(schema) is not None]

    @property
    def _place(self) -> _Place:
        # In Python 3.11, a cached_property would hold one lock for all clients.
        self._found_place = self._found_place or self._find_place()
        return self._found_place

    @property
    def _schema(self) -> str:
        self._found_schema = self._found_schema or self._find_schema()
        return self._found_schema

    def _find_place(self) -> _Place:
        [(is_primary, database, schemas, source)] = self._connection.run(
            sql.SEARCH_PATH
        )
        if not is_primary:
            raise Unavailable("PostgreSQL: a query ran on a server that is read-only")
        if self._options.schema:
            return _Place(database, [self._options.schema])
        if self._connection.sets_search_path and source not in ("client", "session"):
            raise ConfigError(
                "the search_path in postgres.url has no effect, probably because a "
                "connection pooler ignores it; set postgres.schema instead"
            )
        if not schemas:
            raise ConfigError(
                "no schema on PostgreSQL's search_path exists and may be used; create "
                "one, or set postgres.schema"
            )
        return _Place(database, schemas)

    def _find_schema(self) -> str:
        schemas = self._place.schemas
        if self.expected is not None and len(schemas) > 1:
            for schema in schemas:
                found = self._cluster_in(schema)
                if found is not None and self.expected in (0, found):
                    return schema
        return schemas[0]

    def _cluster_in(self, schema: str) -> int | None:
        """Return the cluster ID of the store in a schema, if the role can use one."""
        if self._are_missing(schema):
            return None
        with suppress(ConfigError):
            for row in self._run_in(schema, sql.HEAD, {}):
                return int(row[1])
        return None

    def _are_missing(self, schema: str) -> bool:
        table = f"{sql.quote(schema)}.revstore_stores"
        return self._connection.run(sql.HAS_NO_TABLES, {"table": table}) == [(True,)]

    def _run_in(
        self, schema: str, statement: str, values: dict[str, Any] | None
    ) -> list[Row]:
        options, has_values = self._options, values is not None
        text = sql.render(statement, schema, options.timeout_s, has_values=has_values)
        if values is not None:
            values["name"] = options.store
        return self._connection.run(text, values)
