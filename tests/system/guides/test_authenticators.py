"""The guide to authenticators works as typed."""

import os
import re

import pytest

from tests.support.cluster import free_host
from tests.support.manual import follow, opening, page, section
from tests.support.plugins.distributions import Site

PAGE = "plugins/authenticators.md"
PYTHON = re.compile(r"```python\n(.*?)```", re.DOTALL)
INSTALLATION = re.compile(r"^\$ (pip|cd) .*\n", re.MULTILINE)
SERVICE = re.compile(r"^\$ export URL=.*\n", re.MULTILINE)
WAIT = '$ until curl -s --noproxy "*" $URL >/dev/null; do sleep 0.1; done\n'


@pytest.mark.slow
def test_new_authenticator_passes_its_checks_and_serves(tmp_path, monkeypatch):
    """The page's plugin is short, and replaces the template's."""
    source = tmp_path / "revstore-mylogin/src"
    # This stands for the editable installation.
    Site(tmp_path).distribution(
        "revstore-mylogin", {"mylogin": "revstore_mylogin.plugin"}
    )
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{source}", prepend=os.pathsep)
    follow(INSTALLATION.sub("", opening(PAGE)), tmp_path)
    plugin, service = PYTHON.findall(page(PAGE))
    assert len(plugin.splitlines()) < 80
    for unneeded in ("authenticator.py", "declarations.py"):
        (source / "revstore_mylogin" / unneeded).unlink()
    (source / "revstore_mylogin/plugin.py").write_text(plugin)
    host = free_host()
    (tmp_path / "service.py").write_text(service.replace("127.0.0.1", host))
    text = PYTHON.sub("", section(PAGE, "Test it") + section(PAGE, "Run it"))
    text = SERVICE.sub(lambda match: match[0] + WAIT, text)
    follow(text.replace("127.0.0.1:8389", f"{host}:8389"), tmp_path, no_proxy="*")
