"""Fixtures that provide a PostgreSQL server, and stores and clusters on it."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from revstore.interfaces.external_log import ExternalLog
from revstore.plugin.external_logs import open_external_log
from revstore.plugin.manager import PluginManager
from revstore_postgres.temporary import LocalServer
from tests.support.servers.postgres import PostgresCluster, running_server


@pytest.fixture(scope="session")
def database() -> Iterator[LocalServer]:
    """A server that all tests share, each with a store of its own."""
    with running_server(fsync="off") as server:
        yield server


@pytest.fixture
def long_only(long_run: bool) -> None:
    if not long_run:
        pytest.skip("needs --long")


@pytest.fixture
def store_name() -> str:
    return f"test-{secrets.token_hex(6)}"


@pytest.fixture
def open_log(store_name: str) -> Iterator[Callable[..., ExternalLog]]:
    with ExitStack() as stack:

        def open_log(url: str, **options: object) -> ExternalLog:
            options = {"url": url, "store": store_name, "timeout_s": 60.0, **options}
            log = open_external_log(PluginManager(), "postgres", options)
            return stack.enter_context(closing(log))

        yield open_log


@pytest.fixture
def cluster(
    tmp_path: Path, database: LocalServer, store_name: str
) -> Iterator[PostgresCluster]:
    """Three members that have not been started."""
    with PostgresCluster(tmp_path, database.url, store_name) as cluster:
        yield cluster
