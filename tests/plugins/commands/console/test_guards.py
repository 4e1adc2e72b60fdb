"""The console lets in only its own page, with the token."""

from __future__ import annotations

import asyncio
import socket
from urllib.parse import urlsplit

import pytest

from revstore.cli.main import main
from revstore_commands.console.api import ROUTES
from revstore_commands.console.command import ui
from tests.support.console import open_api

pytestmark = pytest.mark.slow


async def test_every_route_needs_the_token(server):
    """A missing, wrong or shortened token is rejected, and so is one in a cookie."""
    async with open_api(server.url, allow_writes=True) as api:
        for route in ROUTES:
            for value in ("", "Bearer", f"Bearer {api.token[:-1]}", "Bearer \u00e9"):
                cookie = f"token={api.token}"
                async with api.post(route, Authorization=value, Cookie=cookie) as reply:
                    assert reply.status == 401, route


async def test_other_hosts_and_origins_are_rejected(server):
    """Even with the token, only the console's own page gets a response."""
    async with open_api(server.url) as api:
        port = urlsplit(api.origin).port
        for status, headers in [
            (200, {"Origin": api.origin}),
            (200, {"Host": "localhost:9", "Origin": "http://localhost:9"}),
            (403, {"Host": f"other.test:{port}"}),
            (403, {"Host": f"127.0.0.1.other.test:{port}"}),
            (403, {"Host": "other.test", "Origin": "http://other.test"}),
            (403, {"Origin": f"http://127.0.0.1:{port + 1}"}),
            (403, {"Origin": "null"}),
        ]:
            async with api.post("session", **headers) as response:
                assert response.status == status, headers
            async with api.http.get(api.origin, headers=headers) as response:
                assert response.status == status, headers


async def test_responses_are_locked_down(server):
    """Every response has the policy, and none has the token, a cookie or source code."""
    async with open_api(server.url) as api:
        for path, status in [("", 200), ("main.js", 200), ("..%2fapi.py", 404)]:
            async with api.http.get(f"{api.origin}/{path}") as response:
                assert response.status == status
                policy = response.headers["Content-Security-Policy"]
                assert "default-src 'none'" in policy
                assert "unsafe" not in policy
                assert response.headers["Referrer-Policy"] == "no-referrer"
                assert "Set-Cookie" not in response.headers
                assert api.token not in await response.text()


async def test_malformed_request_is_not_logged(server, capfd, caplog):
    """aiohttp would quote the offending header, which can be the one with the token."""
    async with open_api(server.url) as api:
        address = urlsplit(api.origin)
        reader, writer = await asyncio.open_connection(address.hostname, address.port)
        writer.write(f"GET / HTTP/1.1\r\nAuthorization : {api.token}\r\n\r\n".encode())
        assert b" 400 " in await reader.read()
        writer.close()
        await writer.wait_closed()
    assert api.token not in capfd.readouterr().err + caplog.text


async def test_read_only_by_default(server, store):
    """Without --allow-writes, valid writes are rejected and the store is unchanged."""
    revision = store.put("/guard/key", "old").revision
    query = {"key": "/guard/key", "mod_revision": str(revision)}
    async with open_api(server.url) as api:
        assert await api.error("put", 403, value="bmV3", **query) == "read-only"
        assert await api.error("delete", 403, **query) == "read-only"
        action = {"kind": "delete", "prefix": "/guard/"}
        async with open_api(server.url, allow_writes=True) as other:
            plan = await other.call("preview", action=action)
        confirmed = {name: plan[name] for name in ("revision", "digest")}
        assert await api.error("preview", 403, action=action) == "read-only"
        assert await api.error("apply", 403, action=action, **confirmed) == "read-only"
    assert store.get("/guard/key").mod_revision == revision


async def test_bad_input_is_a_client_error(server):
    """An invalid request gets status 400 and a message."""
    async with open_api(server.url, allow_writes=True) as api:
        for route, query in [
            ("key", {}),
            ("key", {"key": ""}),
            ("key", {"key": "\ud800"}),
            ("key", {"key": "a", "revision": "-1"}),
            ("key", {"key": "a", "revision": str(2**63)}),
            ("children", {"revision": "soon"}),
            ("lease", {"id": "f" * 16}),
            ("lease", {"id": "xyz"}),
            ("put", {"key": "a", "value": "bmV3"}),
            ("search-values", {"text": ""}),
            ("preview", {"action": {"kind": "delete", "prefix": ""}}),
            ("preview", {"action": {"kind": "format"}}),
            ("apply", {"action": {"kind": "delete", "prefix": "a"}, "digest": ""}),
            ("put", {"key": "a", "value": "!", "mod_revision": "0"}),
        ]:
            assert await api.error(route, 400, **query) == "invalid", query


def test_flags_come_from_the_environment(monkeypatch):
    """The variables of ``ctl`` and etcdctl apply, and a flag overrides them."""
    monkeypatch.setenv("REVSTORECTL_ENDPOINTS", "from-environment:1")
    monkeypatch.setenv("ETCDCTL_USER", "ann")
    flags = ui.make_context("ui", []).obj
    assert (flags.endpoints, flags.user) == ("from-environment:1", "ann")
    assert ui.make_context("ui", ["--user=bob"]).obj.user == "bob"


def test_port_in_use(capsys):
    """The error for a port that is taken names the flag to change."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert main(["ui", f"--port={port}", f"--endpoints=127.0.0.1:{port}"]) == 1
    assert "--port" in capsys.readouterr().err
