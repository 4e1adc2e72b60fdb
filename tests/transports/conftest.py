"""Shared transport fixtures."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from revstore_conformance.transport.members import captured_logs
from tests.support.dns import FakeDns
from tests.support.tls.authority import Authority
from tests.transports.support import Logs


@pytest.fixture(autouse=True)
def dns() -> Iterator[FakeDns]:
    """Replace the system's resolver, so that no query leaves the process."""
    with FakeDns() as fake:
        yield fake


@pytest.fixture
def logs() -> Iterator[Logs]:
    """Capture the test's log records."""
    with captured_logs() as records:
        yield records


@pytest.fixture(scope="session")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA with server, client and peer certificates. Tests must not modify them."""
    authority = Authority(tmp_path_factory.mktemp("certificates"))
    authority.sign("server", "server", "DNS:localhost,IP:127.0.0.1")
    authority.sign("ann", "ann", "DNS:ann.example")
    authority.sign("two_cns", "root/CN=ann", "DNS:ann")
    authority.sign("member", "member", "IP:127.0.0.1,DNS:localhost")
    authority.sign("remote", "outsider", "IP:192.0.2.1")
    authority.sign("impostor", "outsider", "IP:127.0.0.1,DNS:member")
    authority.sign("wildcard", "x", "DNS:*.cluster.example")
    return authority
