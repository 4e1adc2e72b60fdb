"""``revstore plugins new`` scaffolds a working plugin."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from revstore.cli.plugins import EXAMPLES, make_repository
from revstore.errors import PluginError, UsageError
from revstore.interfaces.backend import Snapshot
from revstore.plugin.doctor import check_signatures, diagnose
from revstore.plugin.kinds import KINDS
from revstore.plugin.manager import PluginManager


@pytest.mark.parametrize("kind", KINDS)
def test_new_plugin_works_under_its_own_name(
    kind: str, site: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The plugin is found by its new name, and the template's name is gone."""
    name = f"new{kind}"
    folder = make_repository(kind, name, tmp_path)
    files = [file for file in folder.rglob("*") if file.is_file()]
    assert len(files) == 8
    for file in files:
        assert f"revstore_{EXAMPLES[kind]}" not in f"{file} {file.read_text()}"
        assert f'"{EXAMPLES[kind]}"' not in file.read_text()
    monkeypatch.syspath_prepend(str(folder / "src"))
    site.distribution(f"revstore-{name}", {name: f"revstore_{name}.plugin"})
    manager = PluginManager({})
    (report,) = [entry for entry in manager.all() if entry.name == name]
    assert (report.kind, diagnose(manager, report)) == (kind, "")


def test_rejects_unusable_names(tmp_path: Path) -> None:
    """An invalid name or an existing folder produces a helpful error."""
    with pytest.raises(UsageError, match="lowercase letters"):
        make_repository("backend", "My-KV", tmp_path)
    make_repository("backend", "mykv", tmp_path)
    with pytest.raises(UsageError, match="exists; choose another name"):
        make_repository("backend", "mykv", tmp_path)


def test_doctor_compares_signatures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Incompatible method signatures are detected before the first call."""

    class Renamed(Snapshot):
        def get(self, table: str, key: bytes) -> bytes | None:
            return None

    monkeypatch.setattr(Renamed, "__abstractmethods__", frozenset())
    with pytest.raises(PluginError, match=r"Renamed.get\(self, table.* must match"):
        check_signatures(Renamed(), Snapshot)  # type: ignore[abstract]


def test_plugin_should_declare_api_version(site: Any) -> None:
    """A plugin without a version loads with a warning that says what to add."""
    site.wal("vague", api=0)
    with pytest.warns(DeprecationWarning, match="add api_version=1"):
        assert PluginManager({}).find("wal", "vague").name == "vague"
