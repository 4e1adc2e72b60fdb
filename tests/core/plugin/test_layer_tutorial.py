"""The code and the commands of ``docs/plugins/layers.md`` work."""

import os
import re
import shlex

import pytest

from revstore.cli.main import main
from tests.support.manual import page
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, run_command

PAGE = page("plugins/layers.md")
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
    package = tmp_path / "revstore-mylayer/src/revstore_mylayer"
    (code,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    (package / "layer.py").write_text(code)
    Site(package.parent).distribution("mylayer", {"mylayer": "revstore_mylayer.plugin"})
    monkeypatch.setenv("PYTHONPATH", str(package.parent), prepend=os.pathsep)


def test_doctor_accepts_the_plugin():
    """Its output is as on the page."""
    assert run_command(REVSTORE, *typed("plugins doctor")) in PAGE


@pytest.mark.long
def test_suite_passes():
    """No clause fails."""
    run_command(REVSTORE, *typed("conformance run"))


@pytest.mark.long
def test_comparison_includes_the_plugin():
    """The report names it."""
    report = run_command(REVSTORE, *typed("bench compare"), "--minutes=0.3")
    assert "lmdb + mylayer" in report
