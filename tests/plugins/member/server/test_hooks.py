"""Features join a server only through its hooks, and it runs without the optional ones."""

import json
import subprocess
import sys
from types import ModuleType
from unittest.mock import patch
from urllib.error import HTTPError
from urllib.request import urlopen

import pluggy
import pytest

import revstore
from revstore.errors import PluginError
from revstore.plugin.sources import FEATURES, REQUIRED_FEATURES
from revstore_member.api.http import HttpRoutes
from revstore_member.api.inprocess import invoke
from revstore_member.api.service import build_table
from revstore_member.replica.settings import MemberSettings
from revstore_member.server.features import Features
from tests.support.members.nodes import make_urls, open_alone, open_node, put
from tests.support.process import REVSTORE, run_command
from tests.support.repository import REPOSITORY
from tests.support.server import start_server

pytestmark = pytest.mark.slow

OPTIONAL = [name for name in FEATURES if name not in REQUIRED_FEATURES]


def environment(tmp_path, code):
    """Return variables with which Python runs ``code`` before the program."""
    (tmp_path / "sitecustomize.py").write_text(code)
    return {"PYTHONPATH": str(tmp_path)}


def without(tmp_path, *features):
    packages = [FEATURES[name].rpartition(".")[0] for name in features]
    return environment(
        tmp_path, f"import sys; sys.modules |= dict.fromkeys({packages})"
    )


def fetch(server, path, body=None):
    """Return a page's text, or "" if the server does not have it."""
    try:
        with urlopen(server.url + path, body) as response:
            return response.read().decode()
    except HTTPError as error:
        with error:
            if error.code != 404:
                raise
        return ""


@pytest.mark.parametrize("missing", [(), *zip(OPTIONAL), OPTIONAL], ids="+".join)
def test_server_lacks_only_what_is_missing(tmp_path, missing):
    """It starts, serves a client, and keeps the other features."""
    env = without(tmp_path, *missing)
    with start_server("lmdb", tmp_path / "data", env=env) as server:
        with revstore.connect(server.url) as client:
            client.put("k", "v")
            assert client.get("k").value == b"v"
        status = fetch(server, "/v3/maintenance/status", b"{}")
        metrics = fetch(server, "/metrics")
        assert json.loads(fetch(server, "/version"))
        assert bool(status) == ("gateway" not in missing)
        assert bool(metrics) == bool(fetch(server, "/health"))
        assert bool(metrics) == ("metrics" not in missing)
        has_meters = bool(metrics) and "activity" not in missing
        assert ("etcd_mvcc_range_total" in metrics) == has_meters
        assert ("revstore_member_diverged" in metrics) == bool(metrics)
    help_text = subprocess.check_output([REVSTORE, "serve", "-h"], env=env, text=True)
    assert ("--auto-membership=" in help_text) == ("membership" not in missing)


@pytest.mark.parametrize("feature", REQUIRED_FEATURES)
def test_missing_safety_check_stops_the_start(tmp_path, feature):
    """Nothing is created."""
    command = [REVSTORE, "serve", "--data-dir", tmp_path / "data"]
    env = without(tmp_path, feature)
    result = subprocess.run(
        command, env=env, capture_output=True, text=True, timeout=60
    )
    assert result.returncode == 1
    assert "no server runs without them" in result.stderr
    assert not (tmp_path / "data").exists()


def test_new_feature_needs_no_edit_to_the_member(tmp_path):
    """The contributors' example works; its flag is also a variable, and is checked."""
    guide = (
        (REPOSITORY / "CONTRIBUTING.md").read_text().partition("### Add a feature")[2]
    )
    (tmp_path / "greeter.py").write_text(guide.split("```")[1].removeprefix("python"))
    listing = (
        "from revstore.plugin.sources import FEATURES; FEATURES['new'] = 'greeter'"
    )
    env = environment(tmp_path, listing) | {"REVSTORE_GREETING": "good day"}
    with start_server("lmdb", tmp_path / "data", env=env) as server:
        assert fetch(server, "/greeting") == "good day"
        assert "\nrevstore_greetings_total 1.0\n" in fetch(server, "/metrics")
    command = [REVSTORE, "config", "show", "--greeting="]
    result = subprocess.run(
        command, env=env, capture_output=True, text=True, timeout=60
    )
    assert "flag --greeting: greeting must not be empty" in result.stderr


def test_importing_the_server_loads_no_feature():
    """So a feature's ``plugin.py`` can import any of the server's modules."""
    code = (
        "import importlib, pkgutil, sys, revstore_member.server as server\n"
        "for module in pkgutil.walk_packages(server.__path__, f'{server.__name__}.'):\n"
        "    importlib.import_module(module.name)\n"
        "print(*sys.modules)"
    )
    loaded = run_command(sys.executable, "-c", code).split()
    assert "revstore_member.server.config.load" in loaded
    assert "revstore_features" not in loaded


@pytest.mark.parametrize(
    "code",
    [
        "def add_settings(): pass",
        "from revstore.hookspecs import hookimpl\n@hookimpl\ndef add_settings(): pass",
    ],
    ids=["no marker", "the public hooks' marker"],
)
def test_feature_without_hooks_is_refused(monkeypatch, code):
    """pluggy would ignore its functions, and the server would start without it."""
    module = ModuleType("unmarked")
    exec(code, vars(module))
    monkeypatch.setitem(sys.modules, "unmarked", module)
    monkeypatch.setitem(FEATURES, "new", "unmarked")
    with pytest.raises(PluginError, match="unmarked implements no hook"):
        Features(["new"])


async def test_components_have_the_order_of_their_features(tmp_path):
    """The server's own come last."""
    node = await open_node(tmp_path, "a", make_urls("a"))
    await node.close()
    names = [type(component).__name__ for component in node.replica.components]
    assert names == [
        "Forks",
        "Stalls",
        "Corruption",
        "Scrubber",
        "RecoveryRecord",
        "DigestCheck",
        "IdentityMonitor",
        "ClientRegistry",
        "Limiter",
        "Census",
        "Activity",
        "SecurityLog",
        "ReleaseCheck",
    ]


async def test_requests_call_no_hook(tmp_path):
    """pluggy takes microseconds per call."""
    node = await open_alone(MemberSettings(data_dir=tmp_path))
    table = build_table(node.replica)
    with patch.object(pluggy.HookCaller, "__call__", side_effect=AssertionError):
        call = invoke(table, "/etcdserverpb.KV/Put", b"\n\x01k")
        await put(node)
    await node.close()
    assert isinstance(call.outcome, bytes)


def test_path_has_one_handler():
    """A second feature would otherwise take the first one's path in silence."""
    routes = HttpRoutes()
    routes.register("/health", print)
    with pytest.raises(PluginError, match="'/health' is registered twice"):
        routes.register("/health", print)
