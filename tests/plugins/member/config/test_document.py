"""The configuration page matches the settings, and its examples load."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.formats import format_value
from revstore_member.server.config.load import RESERVED_VARIABLES, load_config
from revstore_member.server.config.profiles import PROFILES
from tests.support.manual import page, section


def test_every_variable_is_documented() -> None:
    """Each variable that is not a setting has a row."""
    text = section("reference/server.md", "Variables")
    assert [name for name in RESERVED_VARIABLES if f"| `{name}` |" not in text] == []


def test_every_feature_gate_is_documented() -> None:
    """Each gate has a row in the reference."""
    text = section("reference/settings.md", "Feature gates")
    assert [name for name in unsupported.GATES if f"| `{name}` |" not in text] == []


def test_example_file_loads(tmp_path: Path) -> None:
    """The page's TOML example loads with the expected values."""
    (example,) = re.findall(r"```toml\n(.*?)```", page("configuration.md"), re.DOTALL)
    file = tmp_path / "revstore.toml"
    file.write_text(example, encoding="utf-8")
    loaded = load_config({}, {}, file)
    assert loaded.warnings == []
    assert loaded.config.data_dir == str(Path("data").absolute())
    assert loaded.config.listen_client_urls == ("http://127.0.0.1:2379",)
    assert loaded.config.auto_compaction_retention == 3600
    assert loaded.plugin_options["backend"] == {"readers_max": 4096}


@pytest.mark.parametrize("name", sorted(PROFILES))
def test_profile_values_are_documented(name: str) -> None:
    """Each profile setting has a row with its value and a reason."""
    table = section("configuration.md", name)
    for setting, value in PROFILES[name].settings.items():
        text = format_value(all_settings()[setting].syntax, value)
        assert f"| `{setting}` | `{text}` | " in table
    for (kind, plugin), options in PROFILES[name].options.items():
        for option in options:
            assert f"| option `{option}` of {kind} `{plugin}` |" in table
    rows = len(PROFILES[name].settings) + sum(map(len, PROFILES[name].options.values()))
    assert table.count("\n| ") == rows + 1
