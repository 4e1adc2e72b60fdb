"""The code and the commands of ``docs/plugins/listeners.md`` work."""

import re

import pytest

from revstore.cli.new_plugin import make_repository
from tests.support.manual import follow, section
from tests.support.plugins.distributions import Site

PAGE = "plugins/listeners.md"


@pytest.mark.slow
def test_tutorial(tmp_path):
    """The page's plugin is short, passes its checks, and feeds a server's changes."""
    text = section(PAGE, "Use your own destination")
    (code,) = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    assert len(code.splitlines()) < 80
    source = make_repository("listener", "myfeed", tmp_path) / "src"
    (source / "revstore_myfeed/plugin.py").write_text(code)
    entries = {"myfeed": "revstore_myfeed.plugin"}
    Site(source).distribution("revstore-myfeed", entries, "revstore.listeners")
    commands = section(PAGE, "Test it") + section(PAGE, "Use it")
    follow(commands, tmp_path, PYTHONPATH=str(source))
