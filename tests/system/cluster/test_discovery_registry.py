"""Discovering a new cluster's members through another cluster."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

import revstore.client
from revstore.errors import ConfigError
from revstore_features.membership.discovery.registry import discover
from revstore_member.server.config.flags import ServerConfig
from tests.support.config import load
from tests.support.server import start_server

SIZE_KEY = b"/_etcd/registry/t/_config/size"


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the discovery cluster's URL."""
    with start_server("memory", tmp_path_factory.mktemp("registry") / "data") as server:
        yield server.url


def member_config(
    registry: str, name: str, port: int, token: str = "t"
) -> ServerConfig:
    """Return a new member's configuration."""
    flags = [
        f"--name={name}",
        f"--discovery-token={token}",
        f"--discovery-endpoints={registry}",
        f"--initial-advertise-peer-urls=http://127.0.0.1:{port}",
    ]
    return load(*flags).config


@pytest.mark.slow
def test_members_are_discovered(registry: str) -> None:
    """All members get the same member list and token; an extra member is rejected."""
    with revstore.client.connect_sync(registry) as client:
        client.put(SIZE_KEY, b"3")
    members = [member_config(registry, f"m{port}", port) for port in (1, 2, 3)]
    with ThreadPoolExecutor(3) as pool:
        configs = list(pool.map(discover, members))
    expected = {f"m{port}": (f"http://127.0.0.1:{port}",) for port in (1, 2, 3)}
    assert [config.initial_cluster for config in configs] == [expected] * 3
    assert {config.initial_cluster_token for config in configs} == {"t"}
    assert discover(members[0]).initial_cluster == expected  # As after a crash.
    with pytest.raises(ConfigError, match="the cluster is full"):
        discover(member_config(registry, "m4", 4))


@pytest.mark.parametrize("size", [b"", b"0", b"three"])
def test_invalid_size(registry: str, size: bytes) -> None:
    """The error for a missing or invalid size names the key."""
    with revstore.client.connect_sync(registry) as client:
        client.put(SIZE_KEY.replace(b"/t/", b"/wrong/"), size)
    with pytest.raises(ConfigError, match="_config/size must hold the number"):
        discover(member_config(registry, "m", 1, "wrong"))


def test_tls_needs_a_tls_endpoint(registry: str) -> None:
    """A member that was told to use TLS does not register in plain text."""
    config = member_config(registry, "m", 1, "secure")
    secure = {"discovery-insecure-transport": False}
    with pytest.raises(ConfigError, match=r"discovery-endpoints: .* without TLS"):
        discover(replace(config, feature_flags=config.feature_flags | secure))
