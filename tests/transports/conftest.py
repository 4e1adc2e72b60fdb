"""Shared transport fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.transports.certificates import Authority
from tests.transports.grpc_peers_support import LOCAL, quiet_library
from tests.transports.peers_support import members

from revstore_conformance.transport.members import Cluster
from revstore_grpc.transport import GrpcTransport


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Yield a gRPC cluster and check that grpcio logs no warnings."""
    with quiet_library():
        yield members(GrpcTransport, LOCAL)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a CA, a localhost server certificate and a client certificate for ann."""
    authority = Authority(tmp_path_factory.mktemp("certificates"))
    authority.sign("server", "server", "DNS:localhost,IP:127.0.0.1")
    authority.sign("client", "ann")
    return authority.folder
