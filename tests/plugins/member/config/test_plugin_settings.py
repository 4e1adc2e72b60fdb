"""Settings reach every plugin in use, and one that has no effect gets a warning."""

import msgspec
import pytest
from msgspec.structs import replace

from revstore.cli.main import main
from revstore.hookspecs import NoOptions
from revstore.interfaces.consensus import ConsensusCapabilities
from revstore.plugin import PluginManager
from revstore_member.server.client_sockets import make_listeners
from revstore_member.server.config.plugins import plugin_problems, plugin_warnings
from revstore_member.server.member_settings import plugin_choice
from tests.support.config import load
from tests.support.plugins.distributions import site

__all__ = ["site"]

SIDE = """
    import msgspec
    from revstore.hookspecs import TransportPlugin, hookimpl
    from revstore.interfaces.transport import Transport, TransportCapabilities

    class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
        window: int = 1

    class Side(Transport):
        capabilities = TransportCapabilities(
            clients=True, channel_schemes=("side",), checks_descriptors=True
        )

        def __init__(self, options):
            self.options = options

        async def serve_clients(self, table, options):
            raise NotImplementedError

    @hookimpl
    def revstore_register_transport(register):
        register(TransportPlugin(
            name="side", summary="x", factory=Side, api_version=2, options=Options,
            capabilities=Side.capabilities,
        ))
"""
BESIDE_GRPC = "--listen-client-urls=http://127.0.0.1:1,side://127.0.0.1:2"


@pytest.fixture
def manager():
    """It has a consensus, a log and a transport that can do little."""
    manager = PluginManager()
    plain = {"name": "plain", "options": NoOptions, "api_version": 2}
    least = ConsensusCapabilities(multi_member=True)
    raft = manager.find("consensus", "raft")
    manager.register(replace(raft, capabilities=least, flag_options={}, **plain))
    manager.register(replace(manager.find("wal", "segment"), **plain))
    tcp = manager.find("transport", "tcp")
    deaf = replace(tcp.capabilities, ignores_keepalive=True)
    manager.register(replace(tcp, name="deaf", capabilities=deaf, api_version=2))
    return manager


@pytest.mark.parametrize(
    ("plugin", "setting"),
    [
        ("--transport=tcp", "--cors=https://a.example"),
        ("--transport=tcp", "--host-whitelist=a.example"),
        ("--transport=tcp", "--enable-grpc-gateway=true"),
        ("--transport=deaf", "--grpc-keepalive-interval=1m"),
        ("--wal=plain", "--unsafe-no-fsync=true"),
        ("--consensus=plain", "--pre-vote=true"),
        ("--consensus=plain", "--max-learners=2"),
        ("--consensus=plain", "--self-repair=true"),
        ("--consensus=postgres", "--pre-vote=false"),
        ("--consensus=postgres", "--snapshot-catchup-entries=9"),
    ],
)
def test_setting_without_effect_is_named(plugin, setting, manager):
    """The member still starts, and neither half warns on its own."""
    loaded, flag = load(plugin, setting), setting.partition("=")[0]
    assert plugin_problems(loaded, manager) == []
    (warning,) = plugin_warnings(loaded, manager)
    assert warning.startswith(f"flag {flag}: {flag[2:]} has no effect: ")
    assert repr(plugin.partition("=")[2]) in warning
    assert plugin_warnings(load(plugin), manager) == []
    assert plugin_warnings(load(setting), manager) == []


def test_log_without_the_option_still_opens(manager):
    """The option that every log follows by default is not forced on it."""
    choice = plugin_choice(load("--wal=plain", "--unsafe-no-fsync"), "wal", manager)
    assert manager.convert_options("wal", "plain", choice.options) == NoOptions()


def test_config_show_warns(capsys):
    """So the warning can be seen before a server starts."""
    assert main(["config", "show", "--transport=tcp", "--cors=https://a.example"]) == 0
    assert "cors has no effect" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("flags", "environ"),
    [(["--set=side.window=7"], {}), ([], {"REVSTORE_SET_SIDE_WINDOW": "7"})],
)
def test_transport_beside_grpc_gets_its_options(flags, environ, site):
    """Its URL alone puts it in use."""
    site.plugin("side", SIDE)
    loaded = load(BESIDE_GRPC, *flags, environ=environ)
    _, side = make_listeners(loaded, PluginManager())
    assert msgspec.to_builtins(side.transport.options) == {"window": 7}


def test_options_of_a_transport_beside_grpc_are_checked(site):
    """The problem names the flag, before anything starts."""
    site.plugin("side", SIDE)
    loaded = load(BESIDE_GRPC, "--set=side.window=wide")
    (problem,) = plugin_problems(loaded, PluginManager())
    assert problem.startswith("flag --set: ")
