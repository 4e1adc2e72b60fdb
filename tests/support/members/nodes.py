"""Helpers for members that run on a real event loop, with real sockets."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random
from typing import Any

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.settings import MemberSettings, PluginChoice
from revstore_member.server.asyncio_shell import AsyncNode
from revstore_member.server.config.load import load_config
from revstore_member.server.hookspecs import Setup
from revstore_member.server.opener import Opener
from revstore_member.state.requests import Tag
from revstore_tcp.transport import TcpTransport
from tests.support.cluster import free_host

TIMEOUT_S = 30.0

PeerUrls = dict[str, tuple[str, ...]]


def make_urls(*names: str) -> PeerUrls:
    # A free port on 127.0.0.1 could be taken by another test before we bind it.
    return {name: (f"tcp://{free_host()}:2380",) for name in names}


def make_setup(settings: MemberSettings, peers: PeerSettings | None = None) -> Setup:
    """Return what a server with default flags would have, apart from these."""
    return Setup(settings, peers=peers, flags=load_config({}, {}).config.flags())


async def open_alone(settings: MemberSettings) -> AsyncNode:
    return await Opener(make_setup(settings)).open()


async def open_node(
    path: Path, name: str, urls: PeerUrls, backend: str = "memory", **options: Any
) -> AsyncNode:
    settings = MemberSettings(
        data_dir=path / name,
        name=name,
        backend=PluginChoice(backend),
        consensus=PluginChoice("raft"),
        peer_urls=urls[name],
        initial_cluster=urls,
        heartbeat_s=0.02,
        election_timeout_s=0.2,
        **options,
    )
    peers = PeerSettings(TcpTransport(), urls[name])
    return await Opener(make_setup(settings, peers), random=Random(name)).open()


def put(node: AsyncNode, key: bytes = b"k") -> asyncio.Future[ApplyResult | ApiError]:
    done = asyncio.get_running_loop().create_future()
    request = rpc_pb2.PutRequest(key=key, value=b"v" * 200)
    node.replica.propose(Tag.PUT, request.SerializeToString(), request, done.set_result)
    node.replica.pump()
    return done
