"""The installation guide agrees with the package; ``make test-install`` types it."""

import re
import tomllib

from tests.support.manual import page, section, steps
from tests.support.repository import REPOSITORY


def test_installation_is_the_readmes():
    """CI types the README's commands, so it covers the guide's first ones too."""
    readme = (REPOSITORY / "README.md").read_text()
    commands = [command for command, _ in steps(page("install.md"))]
    installation = commands[: commands.index("pip install .\n") + 1]
    assert "".join(f"$ {command}" for command in installation) in readme


def test_every_extra_is_listed():
    """The table has the extras that the package declares, and no others."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    table = section("install.md", "Add optional packages")
    cells = " ".join(re.findall(r"^\| (`.*?`) \|", table, re.MULTILINE))
    assert set(re.findall(r"`(\w+)`", cells)) == set(project["optional-dependencies"])
