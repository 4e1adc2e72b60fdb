"""The code and the commands of ``docs/plugins/logs.md`` work."""

import os
import re
import shlex

import pytest

import revstore
from revstore.cli.main import main
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, run_command
from tests.support.repository import REPOSITORY
from tests.support.server import start_server

PAGE = (REPOSITORY / "docs/plugins/logs.md").read_text()
COMMANDS = re.findall(r"^(?:\$ )?revstore (.*)", PAGE, re.MULTILINE)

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
    package = tmp_path / "revstore-mylog/src/revstore_mylog"
    (code,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    (package / "log.py").write_text(code)
    registration = package / "plugin.py"
    registration.write_text(registration.read_text().replace("SqliteWal", "LmdbLog"))
    Site(package.parent).distribution("mylog", {"mylog": "revstore_mylog.plugin"})
    monkeypatch.setenv("PYTHONPATH", str(package.parent), prepend=os.pathsep)


def test_doctor_accepts_the_plugin():
    """Its output is as on the page."""
    assert run_command(REVSTORE, *typed("plugins doctor")) in PAGE


def test_server_keeps_a_write_across_a_kill(tmp_path):
    """The backend has not been written by then, so the write comes from the log."""
    for expected in (False, True):
        with start_server("lmdb", tmp_path / "data", wal=typed("serve")[2]) as server:
            with revstore.connect(server.url) as client:
                assert (client.get("key") is not None) == expected
                client.put("key", "value")
            server.kill()


@pytest.mark.long
def test_suite_passes():
    """No clause fails or is left out."""
    run_command(REVSTORE, *typed("conformance run"))


@pytest.mark.long
def test_comparison_includes_the_plugin():
    """The report names it."""
    assert "mylog" in run_command(REVSTORE, *typed("bench compare"), "--minutes=0.5")
