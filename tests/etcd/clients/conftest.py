"""Fixtures that start servers for the client tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.etcd.clients.server_pair import ServerPair, start_pair


@pytest.fixture(scope="module", params=["grpc", "grpcio"])
def transport(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def pair(
    tmp_path_factory: pytest.TempPathFactory, transport: str
) -> Iterator[ServerPair]:
    """revstore and etcd, shared by all tests in a module."""
    with start_pair("lmdb", tmp_path_factory.mktemp("pair"), transport) as servers:
        yield servers


@pytest.fixture
def fresh_pair(tmp_path: Path, transport: str) -> Iterator[ServerPair]:
    with start_pair("lmdb", tmp_path, transport) as servers:
        yield servers
