"""A third party's transport has URL schemes of its own, for peers and for clients."""

import pytest

import revstore
from revstore.cli.main import main
from revstore.plugin import PluginManager
from revstore_member.server.config.load import ConfigProblems
from revstore_member.server.config.plugins import plugin_problems
from tests.support.cluster import Cluster, MemberProcess, free_host
from tests.support.config import load
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.plugins.distributions import site

__all__ = ["site"]

TRANSPORT = """
    from msgspec.structs import replace
    from revstore.hookspecs import TransportPlugin, hookimpl
    from revstore.interfaces.peers import PeerTransport
    from revstore.interfaces.transport import TransportCapabilities
    from revstore.plugin import PluginManager

    def as_tcp(url):
        return url.replace("wire", "tcp", 1)

    class Wire(PeerTransport):
        capabilities = TransportCapabilities(
            clients=True, peers=True, tls=True,
            channel_schemes=("wire", "wires"), tls_schemes=("wires",),
        )

        def __init__(self, options):
            self.tcp = PluginManager().make_transport("tcp")

        async def serve_clients(self, table, options):
            urls = list(map(as_tcp, options.urls))
            return await self.tcp.serve_clients(table, replace(options, urls=urls))

        def open_channel(self, url, options):
            return self.tcp.open_channel(as_tcp(url), options)

        async def join(self, options, handler):
            urls = list(map(as_tcp, options.urls))
            peers = await self.tcp.join(replace(options, urls=urls), handler)
            set_peer = peers.set_peer
            peers.set_peer = lambda peer, urls: set_peer(peer, list(map(as_tcp, urls)))
            return peers

        async def ask(self, url, question, tls, timeout_s):
            return await self.tcp.ask(as_tcp(url), question, tls, timeout_s)

    @hookimpl
    def revstore_register_transport(register):
        register(TransportPlugin(
            name="wire", summary="x", factory=Wire, api_version=2,
            capabilities=Wire.capabilities,
        ))
"""
CERTIFICATES = ("--peer-cert-file=a", "--peer-key-file=b", "--peer-trusted-ca-file=c")


@pytest.fixture(autouse=True)
def _wire(site, monkeypatch):
    site.plugin("wire", TRANSPORT)
    monkeypatch.setenv("PYTHONPATH", f"{site.root}", prepend=":")


def test_tls_settings_know_the_schemes():
    """They hold a plugin's schemes to the same rules as http and https."""
    secure = "--listen-peer-urls=wires://127.0.0.1:1"
    plain = "--listen-peer-urls=wire://127.0.0.1:1"
    load(secure, *CERTIFICATES, "--peer-client-cert-auth")
    with pytest.raises(ConfigProblems, match="needs peer-cert-file"):
        load(secure)
    with pytest.raises(ConfigProblems, match="has a URL without TLS"):
        load(plain, *CERTIFICATES, "--peer-client-cert-auth")
    (problem,) = plugin_problems(load(plain), PluginManager())
    assert "choose a different --peer-transport" in problem


@pytest.mark.slow
@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
def test_cluster_grows_on_the_plugins_scheme(tmp_path, monkeypatch):
    """Its clients use the plugin beside gRPC."""
    initialize = MemberProcess.__init__

    def use_wire(member, *arguments):
        initialize(member, *arguments)
        member.peer_url = member.peer_url.replace("http", "wire")
        member.tcp_url = member.tcp_url.replace("tcp", "wire")

    monkeypatch.setattr(MemberProcess, "__init__", use_wire)
    with Cluster(tmp_path, ["lmdb"], ["--peer-transport=wire"]) as cluster:
        cluster.start()
        cluster.ctl("put", "key", "value")
        # etcdctl itself knows only etcd's schemes.
        added = cluster.members["b"] = MemberProcess("b", tmp_path, "lmdb", free_host())
        endpoint = f"--endpoints={cluster.members['a'].client_url}"
        command = f"ctl {endpoint} member add b --peer-urls={added.peer_url}"
        assert main(command.split()) == 0
        added.command = cluster.command(added, "--initial-cluster-state=existing")
        added.start()
        with revstore.connect(added.tcp_url) as client:
            assert client.get("key").value == b"value"
