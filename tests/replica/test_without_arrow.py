"""A cluster with several members needs pyarrow for snapshots. A single member does
not."""

from __future__ import annotations

import asyncio
from importlib.machinery import ModuleSpec
from pathlib import Path

import pytest

from revstore import errors
from revstore.errors import ApiError, ConfigError
from revstore.replica.peers.peering import PeerSettings
from revstore.replica.settings import MemberSettings, PluginChoice
from revstore.requests import MemberChange, MemberChangeKind
from revstore.server.asyncio_shell import AsyncNode
from revstore.state.snapshot import format as snapshot_format
from revstore_tcp.transport import TcpTransport


def settings(tmp_path: Path, **options: object) -> MemberSettings:
    """Return the settings of a member with Raft."""
    return MemberSettings(
        data_dir=tmp_path / "data",
        backend=PluginChoice("memory"),
        consensus=PluginChoice("raft"),
        heartbeat_s=0.01,
        election_timeout_s=0.1,
        **options,  # type: ignore[arg-type]  # passed through
    )


@pytest.fixture(autouse=True)
def no_arrow(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend that pyarrow is not installed."""

    def find(name: str) -> ModuleSpec | None:
        return None

    monkeypatch.setattr(snapshot_format, "find_spec", find)


async def add_member(tmp_path: Path) -> ApiError | None:
    """Add a second member; return the error."""
    peers = PeerSettings(TcpTransport(), ("tcp://127.0.0.1:0",))
    node = await AsyncNode.open(settings(tmp_path), peers=peers)
    try:
        outcomes: list[ApiError | None] = []
        change = MemberChange(kind=MemberChangeKind.ADD, peer_urls=("tcp://b:2380",))
        node.replica.change_members(change, outcomes.append)
        return outcomes[0]
    finally:
        await node.close()


def test_a_single_member_rejects_a_second_one(tmp_path: Path) -> None:
    """A single member starts, but rejects a second one. The error explains what to
    install."""
    error = asyncio.run(add_member(tmp_path))
    assert error is not None
    assert error.code == errors.Code.FAILED_PRECONDITION
    assert "pip install" in error.message


def test_a_member_of_a_cluster_does_not_start(tmp_path: Path) -> None:
    """A member with peers does not start without pyarrow."""
    peers = PeerSettings(TcpTransport(), ("tcp://127.0.0.1:0",))
    cluster = {"default": ("tcp://a:2380",), "b": ("tcp://b:2380",)}
    with pytest.raises(ConfigError, match="pip install"):
        asyncio.run(
            AsyncNode.open(
                settings(
                    tmp_path, initial_cluster=cluster, peer_urls=("tcp://a:2380",)
                ),
                peers=peers,
            )
        )
