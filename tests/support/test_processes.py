"""Tests for the process helpers."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.etcd import needs_etcd, start_etcd
from tests.support.server import start_server
from tests.support.servers.content import Api


def put(address: str) -> int:
    """Put a key over gRPC and return the revision."""
    with Api(address) as api:
        return api.put("a", "")


@pytest.mark.slow
def test_server_starts_restarts_and_stops(tmp_path: Path) -> None:
    """A server is reachable at its address, and its data survives a stop and a kill."""
    with start_server("lmdb", tmp_path / "data") as server:
        assert put(server.address) == 2
        server.restart()
        assert put(server.address) == 3
        server.restart(kill=True)
        assert put(server.address) == 4
        assert server.stop() == 0
        assert server.log_text.count("ready to serve") == 3


@pytest.mark.slow
def test_startup_failure_includes_the_log(tmp_path: Path) -> None:
    """If the server exits during startup, the error contains its log."""
    with pytest.raises(RuntimeError, match="no-such-backend"):
        start_server("no-such-backend", tmp_path / "data")


@pytest.mark.etcd
@pytest.mark.slow
@needs_etcd
def test_etcd_starts_and_restarts(tmp_path: Path) -> None:
    """etcd is reachable at the same address before and after a restart."""
    with start_etcd(tmp_path / "data") as etcd:
        assert put(etcd.address) == 2
        etcd.restart(kill=True)
        assert put(etcd.address) == 3
