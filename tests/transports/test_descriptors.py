"""File descriptor exhaustion on a real server."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
from pathlib import Path
from typing import Any

import grpc
import pytest

from revstore.proto import rpc_pb2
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
