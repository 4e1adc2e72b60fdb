"""URL schemes select transports, for listeners and for clients."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from revstore.plugin.manager import PluginManager
from revstore_library.client.endpoints import parse_endpoints
from revstore_member.server.client_sockets import make_listeners
from revstore_tcp.transport import TcpTransport
from tests.support.config import load


class OtherTransport(TcpTransport):
    capabilities = replace(TcpTransport.capabilities, channel_schemes=("tcp", "tcpx"))


@pytest.mark.parametrize(
    ("chosen", "expected"),
    [
        ("grpc", {"Grpc": ["http"], "Tcp": ["tcp"], "Other": ["tcpx"]}),
        ("tcp", {"Tcp": ["http", "tcp"], "Other": ["tcpx"]}),
        ("other", {"Other": ["http", "tcp", "tcpx"]}),
    ],
)
def test_listeners(chosen: str, expected: dict[str, list[str]]) -> None:
    """A URL goes to a transport that declares its scheme, the chosen one first."""
    plugins = PluginManager()
    plugins.register(
        replace(
            plugins.find("transport", "tcp"),
            name="other",
            capabilities=OtherTransport.capabilities,
            factory=lambda options: OtherTransport(),
        )
    )
    urls = ",".join(f"{scheme}://127.0.0.1:0" for scheme in ("http", "tcp", "tcpx"))
    loaded = load(f"--transport={chosen}", f"--listen-client-urls={urls}")
    assert expected == {
        type(listener.transport).__name__.removesuffix("Transport"): [
            url.partition(":")[0] for url in listener.options.urls
        ]
        for listener in make_listeners(loaded, plugins)
    }


@pytest.mark.parametrize("scheme", ["unix", "unixs"])
def test_client_endpoints(scheme: str) -> None:
    """All spellings of a socket are one endpoint, but a host may be called "unix"."""
    path = Path.cwd() / "a:1"
    forms = [f"{scheme}:{rest}" for rest in ("a:1", "//a:1", path, f"//{path}")]
    assert parse_endpoints(forms) == (f"{scheme}://{path}",)
    assert parse_endpoints(f"{scheme}:2379") == (f"http://{scheme}:2379",)
