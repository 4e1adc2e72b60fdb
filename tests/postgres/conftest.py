"""Fixtures that provide a PostgreSQL server, and stores and clusters on it."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from revstore_postgres.temporary import LocalServer
from tests.postgres.support import PostgresCluster, running_server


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
def cluster(
    tmp_path: Path, database: LocalServer, store_name: str
) -> Iterator[PostgresCluster]:
    """Three members that have not been started."""
    with PostgresCluster(tmp_path, database.url, store_name) as cluster:
        yield cluster
