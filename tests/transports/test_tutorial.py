"""The code and the commands of ``docs/plugins/transports.md`` work."""

import os
import re
import shlex
import shutil
from contextlib import ExitStack

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from revstore.cli.main import main
from tests.support.cluster import free_host
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, LoggingProcess, run_command
from tests.support.repository import REPOSITORY
from tests.support.server import ServerProcess, start_server
from tests.support.tls.authority import Authority

PAGE = (REPOSITORY / "docs/plugins/transports.md").read_text()
COMMANDS = re.findall(r"^(?:\$ )?revstore (.*)", PAGE.replace("\\\n", ""), re.MULTILINE)

pytestmark = pytest.mark.slow


def typed(start):
    """Return the arguments of the page's only command that starts like this."""
    (command,) = [command for command in COMMANDS if command.startswith(start)]
    return shlex.split(command)


@pytest.fixture(autouse=True)
def plugin(tmp_path, monkeypatch):
    """Create the plugin with the page's code, and install it for child processes."""
    monkeypatch.chdir(tmp_path)
    assert main(typed("plugins new")) == 0
    package = tmp_path / "revstore-ws/src/revstore_ws"
    (code,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    (package / "transport.py").write_text(code)
    registration = package / "plugin.py"
    text = registration.read_text().replace("StreamTransport", "WebSocketTransport")
    registration.write_text(text)
    Site(package.parent).distribution("revstore-ws", {"ws": "revstore_ws.plugin"})
    monkeypatch.setenv("PYTHONPATH", str(package.parent), prepend=os.pathsep)


def test_doctor_accepts_the_plugin():
    """Its output is as on the page."""
    assert run_command(REVSTORE, *typed("plugins doctor")) in PAGE


def test_web_pages_are_refused(tmp_path):
    """A browser lets any page open a WebSocket, so the listener checks the Origin."""
    urls = {"listen_client_urls": "ws://127.0.0.1:0"}
    with start_server("memory", tmp_path / "data", **urls) as server:
        with connect(server.url, proxy=None):
            pass
        for origin in ("https://shop.example", "null", f"http://{server.address}"):
            with pytest.raises(InvalidStatus, match="403"):
                connect(server.url, origin=origin, proxy=None)


def test_three_members_with_tls(tmp_path):
    """They elect a leader and commit a write, with nothing but WebSockets over TLS."""
    host = free_host()
    (tmp_path / "ca").mkdir()
    ca = Authority(tmp_path / "ca")
    ca.sign("member", "member", f"IP:{host}")
    for name in ("ca.crt", "member.crt", "member.key"):
        shutil.copy(ca.path(name), tmp_path)
    serve = [word.replace("127.0.0.1", host) for word in typed("serve")]
    with ExitStack() as stack:
        for name, prefix in (("m1", ""), ("m2", "1"), ("m3", "2")):
            own = {"m1": name}
            for port in (2379, 2380):
                own[f"wss://{host}:{port}"] = f"wss://{host}:{prefix}{port}"
            command = [REVSTORE, *(own.get(word, word) for word in serve)]
            member = ServerProcess(command, tmp_path / f"{name}.log", None)
            stack.enter_context(member).spawn()
        member.wait_ready()
        put = [word.replace("127.0.0.1", host) for word in typed("ctl")]
        patience = "--dial-timeout=60s", "--command-timeout=60s"
        assert run_command(REVSTORE, *put, *patience) == "OK\n"
        assert member.stop() == 0


@pytest.mark.long
def test_demo(tmp_path):
    """Three members elect a leader."""
    command = [REVSTORE, *typed("demo"), f"--host={free_host()}"]
    with LoggingProcess(command, tmp_path / "demo.log", None) as demo:
        demo.spawn()
        try:
            demo.wait_for_log(lambda text: "is the leader" in text or None)
        finally:
            assert demo.stop() == 0


@pytest.mark.long
def test_suite_passes():
    """No clause fails or is left out."""
    run_command(REVSTORE, *typed("conformance run"))


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--transport", "--peer-transport"])
def test_comparison_includes_the_plugin(flag):
    """The report names it."""
    command = typed(f"bench compare {flag}")
    assert re.search(r"\bws\b", run_command(REVSTORE, *command, "--minutes=0.5"))
