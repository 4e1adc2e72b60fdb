"""Compares the health endpoints with those of etcd 3.7, in several member states."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from revstore.proto import rpc_pb2
from revstore_grpc.client import GrpcChannel
from tests.support.etcd import NO_TOOLS, start_etcd, tool
from tests.support.server import ANY_PORT, start_server

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

PATHS = [
    "/health",
    "/health?serializable=true",
    "/health?exclude=CORRUPT",
    "/health?exclude=NOSPACE&exclude=CORRUPT",
    "/livez",
    "/readyz",
    "/readyz/non_learner",
    "/livez?verbose",
    "/none",
]


class ProbedServer:
    """The client URL and the HTTP URL of one server."""

    def __init__(self, url: str, http_url: str) -> None:
        self.url = url
        self.http_url = http_url
        self.token = ""

    def call(self, method: str, request: Message) -> bytes:
        """Make a gRPC call and return the response."""

        async def send() -> bytes:
            async with GrpcChannel(self.url) as channel:
                metadata = {"token": self.token} if self.token else {}
                return await channel.unary(
                    f"/etcdserverpb.{method}", request.SerializeToString(), metadata
                )

        return asyncio.run(send())

    def get(self, path: str, method: str = "GET") -> tuple[int, str | None, bytes]:
        """Return the status, type and body of a page; the lines are sorted, since
        etcd's order varies."""
        connection = HTTPConnection(self.http_url.partition("://")[2], timeout=20)
        connection.request(method, path)
        response = connection.getresponse()
        lines = sorted(response.read().splitlines(keepends=True))
        connection.close()
        return response.status, response.getheader("content-type"), b"".join(lines)


@pytest.fixture(params=["grpc", "grpcio"])
def servers(
    request: pytest.FixtureRequest, tmp_path: Path
) -> Iterator[list[ProbedServer]]:
    """Start revstore and etcd."""
    binary = tool("etcd")
    if binary is None:
        pytest.skip(NO_TOOLS)
    with ExitStack() as stack:
        etcd = stack.enter_context(start_etcd(tmp_path / "etcd", binary=binary))
        options: dict[str, Any] = (
            {"listen_metrics_urls": ANY_PORT} if request.param == "grpcio" else {}
        )
        ours = stack.enter_context(
            start_server("memory", tmp_path / "rs", transport=request.param, **options)
        )
        http_url = ours.url
        if options:
            (line,) = [
                line for line in ours.log_text.splitlines() if "plain HTTP" in line
            ]
            http_url = json.loads(line)["addresses"][0]
        yield [ProbedServer(ours.url, http_url), ProbedServer(etcd.url, etcd.url)]


def check_pages(servers: list[ProbedServer]) -> None:
    """Check that all pages are equal on both servers."""
    ours, theirs = servers
    for path in PATHS:
        assert ours.get(path) == theirs.get(path), path
    assert ours.get("/health", "HEAD") == theirs.get("/health", "HEAD")


def test_probes_equal_etcd(servers: list[ProbedServer]) -> None:
    """The pages are equal while the member is healthy, has an alarm, or requires
    authentication."""
    check_pages(servers)
    alarm = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc_pb2.CORRUPT
    )
    disarm = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=1, alarm=rpc_pb2.CORRUPT
    )
    for server in servers:
        server.call("Maintenance/Alarm", alarm)
    check_pages(servers)
    for server in servers:
        server.call("Maintenance/Alarm", disarm)
        server.call(
            "Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="root", password="r")
        )
        server.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="root"))
        grant = rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")
        server.call("Auth/UserGrantRole", grant)
        server.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    check_pages(servers)
    for server in servers:
        response = server.call(
            "Auth/Authenticate", rpc_pb2.AuthenticateRequest(name="root", password="r")
        )
        server.token = rpc_pb2.AuthenticateResponse.FromString(response).token
        server.call("Maintenance/Alarm", alarm)
    check_pages(servers)
