"""Fixtures for fake and real clusters."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from revstore.client import AsyncClient
from revstore.common.closing import AsyncOpening
from tests.plugins.library.client.fakes import FakeCluster
from tests.support.library import serve


@pytest.fixture
def cluster(virtual_time: object) -> FakeCluster:
    """Three fake members on virtual time."""
    return FakeCluster(3)


@pytest.fixture
def client(cluster: FakeCluster) -> AsyncOpening[AsyncClient]:
    return cluster.connect()


@pytest.fixture(scope="session")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """A real server's URLs, by scheme."""
    with serve(tmp_path_factory.mktemp("client")) as addresses:
        yield addresses
