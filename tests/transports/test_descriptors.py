"""File descriptor exhaustion on a real server."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from revstore.common import open_file_limit
from revstore.interfaces.transport import TransportCapabilities
from revstore.proto import rpc_pb2
from revstore_grpc.declarations import CAPABILITIES
from revstore_http2.codes import PREFACE
from revstore_member.server.client_sockets import _descriptor_shares
from tests.support.http2.wire import settings
from tests.support.server import start_server

LIMIT = 200
SEGMENT_BYTES = 256 * 1024
PUT = "/etcdserverpb.KV/Put"


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("prlimit") is None, reason="no prlimit (util-linux)")
@pytest.mark.parametrize("transport", ["grpc", "grpcio"])
def test_idle_connections_leave_descriptors_for_wal(
    tmp_path: Path, transport: str
) -> None:
    """The WAL can open new segments during a flood of connections."""
    with (
        start_server(
            "lmdb",
            tmp_path / "data",
            transport=transport,
            prefix=["prlimit", f"--nofile={LIMIT}:{LIMIT}"],
            settings=[f"segment.segment_bytes={SEGMENT_BYTES}"],
        ) as server,
        grpc.insecure_channel(server.address) as channel,
        contextlib.ExitStack() as idle,
    ):
        put: Any = channel.unary_unary(PUT)
        put(rpc_pb2.PutRequest(key=b"first").SerializeToString(), timeout=20)
        host, _, port = server.address.rpartition(":")
        for _ in range(LIMIT + 50):
            idle.enter_context(socket.create_connection((host, int(port)), timeout=20))
        value = os.urandom(SEGMENT_BYTES // 2)
        request = rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString()
        for _ in range(20):
            put(request, timeout=20)
        assert server.returncode is None


def crowd(stack, path, greeting):
    """Open as many connections as the limit, each once the previous one has a fate."""
    for _ in range(LIMIT):
        sock = stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(20)
        with contextlib.suppress(ConnectionError):
            sock.connect(path)
            sock.sendall(greeting)
            sock.recv(1)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("prlimit") is None, reason="no prlimit (util-linux)")
@pytest.mark.parametrize("transport", ["grpc", "grpcio"])
@pytest.mark.parametrize("order", ["probes one two", "one two probes"])
def test_listeners_share_one_limit(tmp_path, monkeypatch, transport, order):
    """Connections to all URLs together leave the reserve free.

    Regression: grpcio counted on descriptors that idle probes had taken, and gave each
    of its URLs all of them.
    """
    monkeypatch.chdir(tmp_path)  # Socket paths must be short.
    with (
        start_server(
            "lmdb",
            tmp_path / "data",
            transport=transport,
            prefix=["prlimit", f"--nofile={LIMIT}:{LIMIT}"],
            listen_client_urls=(
                f"http://127.0.0.1:0,unix://{tmp_path}/one,unix://{tmp_path}/two"
            ),
            listen_metrics_urls=f"unix://{tmp_path}/probes",
        ) as server,
        contextlib.ExitStack() as stack,
    ):
        for name in order.split():
            probe = b"GET /livez HTTP/1.1\r\nhost: t\r\n\r\n"
            crowd(stack, name, probe if name == "probes" else PREFACE + settings())
        # The last rejected connection may still be open.
        assert len(os.listdir(f"/proc/{server.pid}/fd")) <= LIMIT // 2 + 1


@pytest.mark.parametrize(
    ("checks", "ceiling"),
    [("y", 704), ("yyy", 704), ("n", 704), ("ny", 352), ("yny", 352), ("nny", 234)],
)
def test_transports_with_their_own_accept_loop_get_a_share(
    monkeypatch, checks, ceiling
):
    """A transport that declares nothing gets a share. Peers keep their ceiling."""
    monkeypatch.setattr(open_file_limit, "_limit", lambda: 1024)
    monkeypatch.setattr(open_file_limit, "_shares", 1)
    declared = {"y": CAPABILITIES, "n": TransportCapabilities(clients=True)}
    listeners = [Mock(transport=Mock(capabilities=declared[each])) for each in checks]
    open_file_limit.divide(_descriptor_shares(listeners))
    assert open_file_limit.ceiling() == ceiling
    assert open_file_limit.available() < ceiling
    assert open_file_limit.ceiling(open_file_limit.UNAVAILABLE_TO_PEERS) == 864
