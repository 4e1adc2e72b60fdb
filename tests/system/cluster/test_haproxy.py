"""Large requests through HAProxy in HTTP/2 mode, which forwards frames in order."""

from __future__ import annotations

import asyncio
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from revstore.interfaces.channel import ChannelOptions
from revstore.proto import rpc_pb2
from revstore_grpc.client import GrpcChannel
from tests.support.server import start_server

HAPROXY = shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")
CONFIG = """\
global
  # This also bounds the number of the descriptor that HAProxy inherits.
  maxconn 400
listen members
  mode http
  bind fd@{descriptor} proto h2
  timeout connect 1m
  timeout client 10m
  timeout server 10m
  server only {address} proto h2
"""
CONNECTIONS, PUTS = 2, 50

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(HAPROXY is None, reason="haproxy is not installed"),
]


@contextmanager
def haproxy(directory: Path, address: str) -> Iterator[str]:
    """Run a proxy for one member, and yield its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        config = directory / "haproxy.cfg"
        config.write_text(CONFIG.format(descriptor=listener.fileno(), address=address))
        command = [HAPROXY, "-db", "-f", config]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as process:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                process.kill()


async def test_large_puts_finish(tmp_path: Path) -> None:
    """Each connection sends several times as much as its credit pool holds at first."""
    put = rpc_pb2.PutRequest(key=b"k", value=bytes(1_000_000)).SerializeToString()
    with (
        start_server("memory", tmp_path / "data") as server,
        haproxy(tmp_path, server.address) as url,
    ):
        channels = [GrpcChannel(url, ChannelOptions()) for _ in range(CONNECTIONS)]
        calls = [
            channel.unary("/etcdserverpb.KV/Put", put, timeout_s=60)
            for channel in channels
            for _ in range(PUTS)
        ]
        try:
            responses = await asyncio.gather(*calls)
        finally:
            for channel in channels:
                await channel.close()
    revisions = {rpc_pb2.PutResponse.FromString(r).header.revision for r in responses}
    assert len(revisions) == CONNECTIONS * PUTS
