"""The configuration page matches the settings, and its examples load."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from revstore_server.config import unsupported
from revstore_server.config.flags import SETTINGS
from revstore_server.config.formats import format_value
from revstore_server.config.load import RESERVED_VARIABLES, load_config
from revstore_server.config.profiles import PROFILES
from tests.support.repository import REPOSITORY
from tests.tools.settings_tables import main, update_tables

DOCS = REPOSITORY / "docs"


def page(name: str) -> str:
    """Read a documentation page."""
    return (DOCS / name).read_text(encoding="utf-8")


def test_page_is_up_to_date() -> None:
    """To fix, run ``python -m tests.tools.settings_tables docs/configuration.md``."""
    text = page("configuration.md")
    assert update_tables(text) == text


def test_every_name_is_documented() -> None:
    """No setting, unsupported flag or variable is missing from the page."""
    text = page("configuration.md")
    names = [*SETTINGS, *unsupported.FLAGS, *unsupported.RENAMED, *unsupported.GATES]
    names += [*unsupported.GATED, *RESERVED_VARIABLES]
    assert [name for name in names if f"| `{name}` |" not in text] == []


def test_example_file_loads(tmp_path: Path) -> None:
    """The page's TOML example loads with the expected values."""
    (example,) = re.findall(r"```toml\n(.*?)```", page("configuration.md"), re.DOTALL)
    file = tmp_path / "revstore.toml"
    file.write_text(example, encoding="utf-8")
    loaded = load_config({}, {}, file)
    assert loaded.warnings == []
    assert loaded.config.data_dir == "/var/lib/revstore/data"
    assert loaded.config.auto_compaction_retention == 3600
    assert loaded.plugin_options["backend"] == {"readers_max": 4096}


@pytest.mark.parametrize("name", sorted(PROFILES))
def test_profile_values_are_documented(name: str) -> None:
    """Each profile setting has a row with its value and a reason."""
    section = page("profiles.md").partition(f"\n## {name}\n")[2].partition("\n## ")[0]
    for setting, value in PROFILES[name].settings.items():
        text = format_value(SETTINGS[setting].syntax, value)
        assert f"| `{setting}` | `{text}` | " in section
    for (kind, plugin), options in PROFILES[name].options.items():
        for option in options:
            assert f"| option `{option}` of {kind} `{plugin}` |" in section
    rows = len(PROFILES[name].settings) + sum(map(len, PROFILES[name].options.values()))
    assert section.count("\n| ") == rows + 1


def test_generator_writes_the_page(tmp_path: Path) -> None:
    """The command rewrites only the section between the markers."""
    path = tmp_path / "page.md"
    path.write_text(page("configuration.md").replace("| `name` |", "| `nam` |"))
    assert main([str(path)]) == 0
    assert path.read_text(encoding="utf-8") == page("configuration.md")
    with pytest.raises(ValueError, match="needs the markers"):
        update_tables("# Page\n")
