"""Compares the health endpoints with etcd 3.7's, in several member states."""

from __future__ import annotations

import json
import re
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from revstore.client import AsyncClient
from revstore.proto import rpc_pb2
from revstore_library.client.aio import connect
from revstore_library.store import methods
from tests.etcd.clients.server_pair import start_servers
from tests.support.server import ANY_PORT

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


def fetch(url: str, method: str, path: str) -> tuple[int, str | None, list[bytes]]:
    with closing(HTTPConnection(url.partition("://")[2], timeout=20)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        # Sort the lines, because etcd's order varies.
        lines = sorted(response.read().splitlines(keepends=True))
        return response.status, response.getheader("content-type"), lines


async def raise_alarm(client: AsyncClient) -> None:
    request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="CORRUPT")
    await client.maintenance._call(methods.ALARM, request)


async def disarm_and_enable_auth(client: AsyncClient) -> None:
    assert await client.maintenance.disarm()
    await client.auth.add_user("root", "r")
    await client.auth.add_role("root")
    await client.auth.grant_role("root", "root")
    await client.auth.enable()


def check_endpoints(ours: str, theirs: str) -> None:
    for path in PATHS:
        assert fetch(ours, "GET", path) == fetch(theirs, "GET", path), path
    assert fetch(ours, "HEAD", "/health") == fetch(theirs, "HEAD", "/health")


async def test_probes_match_etcd(tmp_path: Path, transport: str) -> None:
    """The responses match with and without an active alarm and authentication."""
    flags = {"listen_metrics_urls": ANY_PORT} if transport == "grpcio" else {}
    with start_servers(tmp_path, transport=transport, **flags) as (ours, etcd):
        http_url = ours.url
        if flags:
            (line,) = re.findall(".*plain HTTP.*", ours.log_text)
            http_url = json.loads(line)["addresses"][0]
        check_endpoints(http_url, etcd.url)
        for change in (raise_alarm, disarm_and_enable_auth, raise_alarm):
            for url in (ours.url, etcd.url):
                async with connect(url, user="root", password="r") as client:
                    await change(client)
            check_endpoints(http_url, etcd.url)
