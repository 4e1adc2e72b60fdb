"""A joining member compares URLs as addresses."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from revstore.errors import ConfigError, TransportError
from revstore.proto import rpc_pb2
from revstore_member.server.join import request_membership
from revstore_member.server.member_settings import member_settings
from tests.support.config import load
from tests.support.dns import FakeDns

MEMBERS = rpc_pb2.MemberListResponse(
    header={"cluster_id": 9},
    members=[
        {"ID": 1, "peerURLs": ["http://[::1]:1"]},
        {"ID": 2, "peerURLs": ["http://127.0.0.2:1"]},
        {"ID": 3, "peerURLs": ["http://dead.test:1"]},
    ],
)


@pytest.fixture(autouse=True)
def dns() -> Iterator[FakeDns]:
    with FakeDns() as fake:
        fake.addresses["b.test"] = ["127.0.0.2"]
        yield fake


async def join(path: Path, first: str, own: str) -> Any:
    async def ask(url: str, *_: object) -> bytes:
        if "dead" in url:
            raise TransportError("cannot be reached")
        return MEMBERS.SerializeToString()

    loaded = load(
        *("--name=b", f"--data-dir={path}", "--initial-cluster-state=existing"),
        f"--initial-advertise-peer-urls=http://{own}:1",
        f"--initial-cluster=a=http://{first}:1,b=http://{own}:1,c=http://dead.test:1",
    )
    peers: Any = SimpleNamespace(
        transport=SimpleNamespace(
            ask=ask, capabilities=SimpleNamespace(etcd_peers=False)
        ),
        tls=None,
    )
    return await request_membership(member_settings(loaded), peers)


async def test_other_spellings(tmp_path: Path, dns: FakeDns) -> None:
    """Other spellings and names match, and a dead member's name is not looked up."""
    others = [(1, ["http://[::1]:1"]), (3, ["http://dead.test:1"])]
    assert await join(tmp_path, "[0:0:0:0:0:0:0:1]", "b.test") == (2, 9, others)
    assert list(dns.queries) == ["b.test"]


async def test_other_addresses(tmp_path: Path) -> None:
    """A host with a different address is still an error."""
    with pytest.raises(ConfigError, match="which is not a member of the cluster"):
        await join(tmp_path, "localhost", "b.test")
    with pytest.raises(ConfigError, match="add this one first"):
        await join(tmp_path, "[::1]", "localhost")
