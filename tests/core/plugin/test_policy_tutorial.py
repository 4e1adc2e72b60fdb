"""The code and the commands of ``docs/plugins/policies.md`` work."""

import os
import re
import shlex
import sys

import pytest

import revstore
from revstore.cli.main import main
from revstore.errors import RefusedError
from tests.support.manual import page
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, run_command
from tests.support.server import start_server

PAGE = page("plugins/policies.md")
COMMANDS = re.findall(r"^(?:\$ )?revstore (.*)", PAGE, re.MULTILINE)
POLICY, PROGRAM = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)

pytestmark = pytest.mark.slow


def typed(start):
    (command,) = [command for command in COMMANDS if command.startswith(start)]
    return shlex.split(command)


@pytest.fixture(autouse=True)
def plugin(tmp_path, monkeypatch):
    """Create the plugin with the page's code, and install it for child processes."""
    monkeypatch.chdir(tmp_path)
    assert main(typed("plugins new")) == 0
    package = tmp_path / "revstore-myrule/src/revstore_myrule"
    (package / "policy.py").write_text(POLICY)
    file = package / "plugin.py"
    file.write_text(file.read_text().replace("SchemaPolicy", "FreezePolicy"))
    Site(package.parent).distribution("myrule", {"myrule": "revstore_myrule.plugin"})
    monkeypatch.setenv("PYTHONPATH", str(package.parent), prepend=os.pathsep)


def test_doctor_and_the_suite_accept_the_plugin():
    """The doctor's output is as on the page."""
    assert run_command(REVSTORE, *typed("plugins doctor")) in PAGE
    run_command(REVSTORE, *typed("conformance run"))


def test_program_prints_the_refusal():
    """Its output is as on the page."""
    assert f"```text\n{run_command(sys.executable, '-c', PROGRAM)}```" in PAGE


def test_server_enforces_it(tmp_path):
    """The policy runs in a server that has the page's flags."""
    _, _, name, _, setting = typed("serve")
    with (
        start_server(
            "memory", tmp_path / "a", policy=name, settings=[setting]
        ) as server,
        revstore.connect(server.url, timeout_s=60) as client,
        pytest.raises(RefusedError, match="only root"),
    ):
        client.delete(prefix="/")


def test_lease_is_no_way_around_it():
    """The end of a lease deletes its keys, and no policy is asked about that."""
    program = PROGRAM.replace('store.put("/freeze", "")', "")
    program = program.replace('"blue"', '"blue", ttl_s=60')
    assert "refused by policy" in run_command(sys.executable, "-c", program)


def test_installing_does_not_enable_it():
    """Without the keyword, the same program is refused nothing."""
    program = re.sub(r", policy=.*}}", "", PROGRAM)
    assert run_command(sys.executable, "-c", program) == ""
