"""Turns ``postgres.url`` and the environment into libpq's parameters."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from math import ceil
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from revstore.errors import ConfigError
from revstore_postgres.options import PostgresOptions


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
    }
    unset = dict(pair for name, pair in defaults.items() if name not in os.environ)
    # With SQL_ASCII, the driver would return text as bytes.
    return unset | given | {"client_encoding": "UTF8"}


def split_hosts(parameters: Mapping[str, Any]) -> list[dict[str, str]]:
    """Return the parameters that select each host. Raises: ConfigError."""
    lists = {
        name: f"{value}".split(",")
        for name in ("host", "hostaddr", "port")
        if (value := parameters.get(name, _inherited(parameters, name)))
    }
    count = max(map(len, lists.values()), default=1)
    if len(lists.get("port", ())) == 1:
        lists["port"] *= count
    if any(len(values) != count for values in lists.values()):
        raise ConfigError("postgres.url has different numbers of hosts and ports")
    return [{name: lists[name][n] for name in lists} for n in range(count)]


def sets_search_path(parameters: Mapping[str, Any]) -> bool:
    """Return whether the server is asked for a search path."""
    options = parameters.get("options", _inherited(parameters, "options"))
    return "search_path" in options.lower().replace("-", "_")


def service_name(parameters: Mapping[str, Any]) -> str:
    """Return the entry in libpq's service file that supplies parameters, or ""."""
    return f"{parameters.get('service', os.environ.get('PGSERVICE', ''))}"


def _inherited(parameters: Mapping[str, Any], name: str) -> str:
    # A service file takes precedence over the environment, and only libpq reads it.
    return "" if service_name(parameters) else os.environ.get(f"PG{name.upper()}", "")
