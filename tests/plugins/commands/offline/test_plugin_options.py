"""Offline commands reach a plugin whose options say where its data is."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

import revstore
from revstore.cli.main import main
from revstore.hookspecs import BackendPlugin
from revstore.plugin.manager import PluginManager
from revstore_lmdb.declarations import CAPABILITIES
from revstore_lmdb.plugin import make_backend

pytestmark = pytest.mark.slow


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    path: str = ""


def open_far(directory: Path, keyspaces: Any, options: Options) -> Any:
    return make_backend(Path(options.path or directory), keyspaces, None)


@pytest.fixture
def data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a directory whose backend, "far", keeps its data in ``store``."""
    initialize = PluginManager.__init__
    plugin = BackendPlugin(
        name="far",
        summary="LMDB in another place",
        capabilities=CAPABILITIES,
        factory=open_far,
        options=Options,
        api_version=2,
    )

    def with_plugin(self: PluginManager, *args: Any, **kwargs: Any) -> None:
        initialize(self, *args, **kwargs)
        self.register(plugin)

    monkeypatch.setattr(PluginManager, "__init__", with_plugin)
    monkeypatch.chdir(tmp_path)
    Path("store").mkdir()
    with revstore.open(
        "data", backend="far", backend_options={"path": "store"}
    ) as store:
        store.put("key", "value")
    return tmp_path / "data"


@pytest.mark.parametrize(
    "command",
    [
        "check data",
        "ctl defrag --data-dir data",
        "migrate data --data-dir new --backend lmdb",
    ],
)
def test_options_are_needed_and_used(
    data: Path, command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without the options the command fails and asks for them."""
    assert main(command.split()) == 1
    assert "pass the same ones with --set" in "".join(capsys.readouterr())
    assert main([*command.split(), "--set", "far.path=store"]) == 0
    if "migrate" in command:
        with revstore.open("new") as store:
            assert store.count() == 1


def test_a_copy_with_the_same_options_is_refused(
    data: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It keeps the backend, whose options then name the old member's store."""
    assert (
        main(["migrate", "data", "--data-dir", "new", "--set", "far.path=store"]) == 1
    )
    assert "a store of its own, or another --backend" in capsys.readouterr().err


def test_migration_never_writes_into_a_store_with_data(
    data: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The new member's options may point to some other member's store."""
    with revstore.open("plain") as store:
        store.put("other", "value")
    flags = "--data-dir new --backend far --set far.path=store"
    assert main(f"migrate plain {flags}".split()) == 1
    assert "already has data" in capsys.readouterr().err
    with revstore.open(data, backend_options={"path": "store"}) as store:
        assert [pair.key for pair in store.range(prefix="")] == [b"key"]
