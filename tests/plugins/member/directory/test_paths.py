"""Paths are made absolute once, at the point where they are passed in."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import msgspec
import pytest

from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import ConfigError, UsageError
from revstore.plugin.options import OptionText, convert_options
from revstore_library.client.endpoints import parse_endpoints
from revstore_library.embedded.settings import make_settings
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.builder import ConfigBuilder
from revstore_member.server.config.formats import Format, convert_toml, parse_value
from revstore_member.server.config.load import load_config
from revstore_net.addresses import parse_url
from tests.support.process import run_command
from tests.support.repository import REPOSITORY

PATH_SETTINGS = [
    name for name, setting in all_settings().items() if setting.format is Format.PATH
]


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("a", "a"),
        (b"a\xff", os.fsdecode(b"a\xff")),
        (Path("a"), "a"),
        ("link/../a", "link/../a"),
        ("~", "home"),
        ("~/a", "home/a"),
        ("./~", "~"),
        ("a b%20c", "a b%20c"),
    ],
)
def test_accepted_path_forms(tmp_path: Path, given: AnyPath, expected: str) -> None:
    """str, bytes and Path are accepted, and a tilde expands to the home directory."""
    assert absolute_path(given) == tmp_path / expected


@pytest.mark.parametrize("given", ["", b"", "a\0b"])
def test_invalid_paths_are_rejected(given: AnyPath) -> None:
    """An empty path is rejected rather than treated as the working directory."""
    with pytest.raises(UsageError, match="not a path"):
        absolute_path(given)


def test_deleted_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Relative paths are rejected; absolute paths still work."""
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    with pytest.raises(UsageError, match="working directory does not exist"):
        absolute_path("a")
    assert absolute_path("/a") == Path("/a")
    monkeypatch.chdir(tmp_path)


def test_path_settings_are_declared_as_paths() -> None:
    """A setting has Format.PATH if and only if its name suggests a path."""
    suffixes = ("-dir", "-file", "-cert", "-key", "-cacert", "audit-log")
    named = [name for name in all_settings() if name.endswith(suffixes)]
    assert named == PATH_SETTINGS


@pytest.mark.parametrize("name", PATH_SETTINGS)
def test_server_settings(tmp_path: Path, name: str) -> None:
    """Paths are made absolute, whether from a flag, a variable, TOML or YAML."""
    config = ConfigBuilder(all_settings())
    for parse in (parse_value, convert_toml):
        config.add(name, "some/file", "here", parse)
        assert config[name] == str(tmp_path / "some" / "file")
        config.add(name, "", "here", parse)
        assert config[name] == ""
    config = ConfigBuilder(
        all_settings()
    )  # Emptying a security setting was a problem of its own.
    config.add(name, "a\0b", "here")
    assert "contains a NUL character" in config.problems[0]


def test_default_data_directory(tmp_path: Path) -> None:
    """The directory derived from the member name is absolute too."""
    loaded = load_config({"name": "~one"}, {})
    assert loaded.config.data_dir == str(tmp_path / "~one.revstore")


def test_embedded_store_settings(tmp_path: Path) -> None:
    """The WAL directory and a bytes path are made absolute too."""
    settings = make_settings(b"data", wal_dir="~/log")
    assert settings.data_dir == tmp_path / "data"
    assert settings.wal_dir == tmp_path / "home" / "log"


class Options(msgspec.Struct):
    """Example plugin options."""

    directory: Path


def test_plugin_options(tmp_path: Path) -> None:
    """Plugin options of type ``Path`` are made absolute."""
    options = convert_options(Options, {"directory": OptionText("cold")}, "a plugin")
    assert options == Options(tmp_path / "cold")
    with pytest.raises(ConfigError, match="directory"):
        convert_options(Options, {"directory": 7}, "a plugin")


def test_sockets(tmp_path: Path) -> None:
    """Socket paths are absolute, so reconnects and cleanup survive a chdir."""
    assert parse_endpoints("unix://a.sock") == (f"unix://{tmp_path}/a.sock",)
    assert parse_url("unix://a.sock", {}, "").path == str(tmp_path / "a.sock")


@pytest.mark.slow
@pytest.mark.sample("rocksdb")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_chdir_after_open(tmp_path: Path, backend: str) -> None:
    """An open store is unaffected by chdir or by a retargeted symlink."""
    workdir = tmp_path / "place"
    workdir.mkdir()
    command = [sys.executable, "-m", "tests.plugins.member.directory.chdir", backend]
    python_path = f"{REPOSITORY}:{os.environ.get('PYTHONPATH', '')}"
    run_command(*command, cwd=workdir, env={**os.environ, "PYTHONPATH": python_path})
