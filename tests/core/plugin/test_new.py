"""``revstore plugins new`` scaffolds a working plugin."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
import yaml
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement

from revstore.cli.main import main
from revstore.cli.new_plugin import EXAMPLES, make_repository
from revstore.errors import PluginError, UsageError
from revstore.interfaces.backend import Snapshot
from revstore.plugin.doctor import check_signatures, diagnose
from revstore.plugin.listing import installed_plugins
from revstore.plugin.manager import PluginManager
from tests.support import repository
from tests.support.repository import REPOSITORY

HOOK_KINDS = {kind: kind for kind in EXAMPLES} | {"external-log": "consensus"}


@pytest.mark.parametrize("kind", EXAMPLES)
def test_new_plugin_works_under_its_own_name(
    kind: str, site: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The plugin is found by its new name, and the template's name is gone."""
    name = f"new{EXAMPLES[kind][::-1]}"
    folder = make_repository(kind, name, tmp_path)
    files = [file for file in folder.rglob("*") if file.is_file()]
    assert len(files) == 10
    for file in files:
        assert f"revstore_{EXAMPLES[kind]}" not in f"{file} {file.read_text()}"
        assert f'"{EXAMPLES[kind]}"' not in file.read_text()
    monkeypatch.syspath_prepend(str(folder / "src"))
    group = "revstore.listeners" if kind == "listener" else "revstore"
    assert f"{group}]\n{name} =" in (folder / "pyproject.toml").read_text().replace(
        '"', ""
    )
    site.distribution(f"revstore-{name}", {name: f"revstore_{name}.plugin"}, group)
    manager = PluginManager({})
    (report,) = [entry for entry in installed_plugins(manager) if entry.name == name]
    assert (report.kind, diagnose(manager, report)) == (HOOK_KINDS[kind], "")


@pytest.mark.parametrize("kind", EXAMPLES)
def test_registering_imports_no_driver(kind, tmp_path, monkeypatch):
    """A template's plugin.py leaves the implementation to its factory."""
    name = f"lazy{EXAMPLES[kind]}"
    folder = make_repository(kind, name, tmp_path)
    monkeypatch.syspath_prepend(str(folder / "src"))
    package = f"revstore_{name}."
    plugin = import_module(package + "plugin")
    getattr(plugin, f"revstore_register_{HOOK_KINDS[kind]}")([].append)
    loaded = {name for name in sys.modules if name.startswith(package)}
    assert loaded == {package + "declarations", package + "plugin"}


def test_rejects_unusable_names(tmp_path: Path) -> None:
    """An invalid name or an existing folder produces a helpful error."""
    with pytest.raises(UsageError, match="lowercase letters"):
        make_repository("backend", "My-KV", tmp_path)
    make_repository("backend", "mykv", tmp_path)
    with pytest.raises(UsageError, match="exists; choose another name"):
        make_repository("backend", "mykv", tmp_path)


def test_rejects_the_names_of_shipped_packages(tmp_path):
    """pip would replace their files, and delete them with the plugin."""
    packages = [path for path in repository.packages() if path.name != "revstore"]
    assert packages
    for package in packages:
        with pytest.raises(UsageError, match=f"overwrite .* {package.name};"):
            make_repository("wal", package.name.removeprefix("revstore_"), tmp_path)


def test_stray_files_of_an_example_are_not_copied(tmp_path, monkeypatch):
    """Someone has built and tried the example in their clone."""
    example = make_repository("backend", "sqlite", tmp_path)
    for name in ("dist/a.whl", "venv/a.py", "src/.DS_Store"):
        (example / name).parent.mkdir(exist_ok=True)
        (example / name).write_bytes(b"\xff")
    monkeypatch.setattr("revstore.cli.new_plugin._find_example", lambda _: example)
    folder = make_repository("backend", "mine", tmp_path)
    assert sum(path.is_file() for path in folder.rglob("*")) == 10


def revstore_urls(folder):
    """Return the URL of each requirement on revstore; None stands for an index."""
    # The build backend reads the file, because it also has to accept the URL.
    project = WheelBuilder(str(folder)).metadata.core
    lines = project.dependencies + project.optional_dependencies["test"]
    return [r.url for r in map(Requirement, lines) if r.name == "revstore"]


@pytest.mark.parametrize("kind", EXAMPLES)
def test_revstore_comes_only_from_the_named_source(kind, tmp_path, monkeypatch, capsys):
    """Without a source there is a warning, and no requirement on revstore."""
    monkeypatch.chdir(tmp_path)
    assert main(["plugins", "new", kind, "plain"]) == 0
    assert "name a source of revstore" in capsys.readouterr().err
    assert revstore_urls(tmp_path / "revstore-plain") == []
    url = f"git+https://git.example/{EXAMPLES[kind]}/revstore.git@v0.4.0"
    assert main(["plugins", "new", kind, "named", "--revstore-source", url]) == 0
    assert capsys.readouterr().err == ""
    assert revstore_urls(tmp_path / "revstore-named") == [url]
    assert (
        main(["plugins", "new", kind, "here", f"--revstore-source={REPOSITORY}"]) == 0
    )
    assert "hosted CI cannot reach" in capsys.readouterr().err


@pytest.mark.parametrize("source", ['my "clone"', 'my "clone"/revstore.whl'])
def test_a_local_source_becomes_an_absolute_url(source, tmp_path, monkeypatch):
    """A relative path would mean something else in the new folder."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / 'my "clone"').mkdir()
    for name in ("pyproject.toml", "revstore.whl"):
        (tmp_path / 'my "clone"' / name).touch()
    folder = make_repository("wal", "mine", tmp_path, source)
    assert revstore_urls(folder) == [(tmp_path / source).resolve().as_uri()]


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("revstore", "not on PyPI"),
        ("revstore>=0.4", "not on PyPI"),
        ("", "not on PyPI"),
        (".", "not on PyPI"),
        ("git@git.example:revstore.git", "git.https://HOST"),
        ("ftp://files.example/revstore.whl", "git.https://HOST"),
        ("https://", "git.https://HOST"),
        ("https://[broken/revstore.whl", "not a URL"),
        ("https://git.example/revstore.git@v1", "use git.https://git.example"),
        ("git+https://me:secret@git.example/revstore.git", "password"),
        ("git+https://secret@git.example/revstore.git", "token"),
    ],
)
def test_rejects_unusable_sources(source, advice, tmp_path, monkeypatch):
    """The error says what to name instead, and nothing is written."""
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match=advice) as caught:
        make_repository("backend", "mykv", tmp_path, source)
    assert "secret" not in str(caught.value)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("kind", EXAMPLES)
def test_workflow_fails_clearly_without_revstore(kind, tmp_path):
    """The workflow's check fails with advice, and passes once revstore is there."""
    workflow = make_repository(kind, "mine", tmp_path) / ".github/workflows/ci.yml"
    steps = yaml.safe_load(workflow.read_text())["jobs"]["conformance"]["steps"]
    (script,) = [step["run"] for step in steps if "source" in step.get("name", "")]
    command, environment = ["/bin/sh", "-ec", script], {"PATH": str(tmp_path)}
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert result.returncode == 1
    assert "Name its source" in result.stdout
    (tmp_path / "revstore").touch(0o755)
    assert subprocess.run(command, env=environment).returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("kind", EXAMPLES)
def test_tests_fail_clearly_without_revstore(kind, tmp_path):
    """pytest stops with advice, not with a name that invites an install from PyPI."""
    code = "import sys, pytest; sys.modules['revstore'] = None; exit(pytest.main([]))"
    result = subprocess.run(
        [sys.executable, "-c", code],
        cwd=make_repository(kind, "mine", tmp_path),
        env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
    )
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "Name its source" in result.stderr


def test_doctor_compares_signatures(monkeypatch: pytest.MonkeyPatch) -> None:
    """Incompatible method signatures are detected before the first call."""

    class Renamed(Snapshot):
        def get(self, table: str, key: bytes) -> bytes | None:
            return None

    monkeypatch.setattr(Renamed, "__abstractmethods__", frozenset())
    with pytest.raises(PluginError, match=r"Renamed.get\(self, table.* must match"):
        check_signatures(Renamed(), Snapshot)  # type: ignore[abstract]
