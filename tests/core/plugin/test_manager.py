"""Plugin discovery and validation."""

from __future__ import annotations

import logging
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import msgspec
import pytest

from revstore.errors import ConfigError, PluginError, StorageError, UsageError
from revstore.hookspecs import WalPlugin
from revstore.interfaces.wal import WalCapabilities
from revstore.plugin import KINDS, OptionText, PluginManager, PluginReport
from revstore.plugin.commands import find_commands
from revstore.plugin.kinds import ALL_KINDS
from revstore.plugin.sources import BUILTIN, SERVER_COMMANDS
from tests.support.repository import REPOSITORY


class FakeOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    sync_bytes: int = 1
    fast: bool = False
    label: str = ""

    def __post_init__(self) -> None:
        if self.sync_bytes > 100:
            raise ValueError("sync_bytes must be at most 100")


def descriptor(**changes: Any) -> WalPlugin:
    """Return a WAL descriptor whose factory returns the options instead of a WAL."""
    values: dict[str, Any] = {
        "name": "own",
        "summary": "a log",
        "capabilities": WalCapabilities(persistent=False),
        "factory": lambda directory, metadata, threaded, options: options,
        "options": FakeOptions,
    }
    return WalPlugin(**(values | changes))


def get_report(manager: PluginManager, name: str) -> PluginReport:
    return next(report for report in manager.all() if report.name == name)


def test_builtin_table_matches_entry_points() -> None:
    """The tables of shipped plugins match the distribution's entry points."""
    document = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    declared = document["project"]["entry-points"]["revstore"]
    assert {name: module for name, (_, module) in BUILTIN.items()} == declared
    commands, _ = find_commands()
    for name in SERVER_COMMANDS:
        assert find_commands(name=name)[0][name] == commands[name]


def test_builtins_are_listed_without_metadata(
    manager: PluginManager, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each built-in loads under its name and kind, even in an uninstalled checkout."""
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: [])
    listed = {r.name: (r.kind, r.module) for r in manager.all() if r.status != "broken"}
    assert listed == BUILTIN


def test_builtin_lookup_imports_only_its_module() -> None:
    """Looking up a built-in imports its module and scans no distributions."""
    code = (
        "import sys\n"
        "from revstore.plugin import PluginManager\n"
        "before = set(sys.modules)\n"
        "PluginManager({}).find('backend', 'memory')\n"
        "new = {name.split('.')[0] for name in set(sys.modules) - before}\n"
        "assert new == {'revstore_memory'}, new\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize(
    ("kind", "name", "message"),
    [
        ("backend", "memori", r"did you mean 'memory'\? available: .*lmdb"),
        ("walls", "x", "kinds are consensus, transport, wal, backend"),
        ("wal", "memory", "'memory' is a backend plugin, not a wal"),
    ],
)
def test_lookup_errors(kind: Any, name: str, message: str) -> None:
    """A failed lookup points to what the user probably meant."""
    with pytest.raises(PluginError, match=message):
        PluginManager({}).find(kind, name)


def test_third_party_plugin_is_found(site: Any) -> None:
    """A third-party entry point is found by name and listed with its distribution."""
    site.wal("external", distribution="external-dist")
    manager = PluginManager({})
    assert manager.find("wal", "external").summary == "a fake"
    assert "external" in manager.names("wal")
    report = get_report(manager, "external")
    assert (report.kind, report.status, report.builtin) == ("wal", "ok", False)
    assert (report.distribution, report.version) == ("external-dist", "1.0")


def test_name_conflict_lists_both_distributions(site: Any) -> None:
    """An ambiguous plugin name is an error."""
    site.wal("twin", distribution="dist-one")
    site.wal("twin", distribution="dist-two")
    manager = PluginManager({})
    with pytest.raises(PluginError, match=r"from dist-one 1\.0 and from dist-two 1\.0"):
        manager.find("wal", "twin")
    reports = [entry for entry in manager.all() if entry.name == "twin"]
    assert [entry.status for entry in reports] == ["conflict", "conflict"]


def test_environment_restricts_distributions(site: Any) -> None:
    """REVSTORE_PLUGINS allows only the listed distributions, with names normalized."""
    site.wal("twin", distribution="dist-one")
    site.wal("twin", distribution="dist-two")
    restricted = PluginManager({"REVSTORE_PLUGINS": "Dist_One, other"})
    assert restricted.find("wal", "twin").name == "twin"
    builtin_only = PluginManager({"REVSTORE_PLUGINS": ""})
    with pytest.raises(PluginError, match="REVSTORE_PLUGINS='' hides"):
        builtin_only.find("wal", "twin")
    assert builtin_only.find("backend", "memory").name == "memory"


def test_builtin_shadows_third_party_plugin(site: Any) -> None:
    """A third party cannot override a built-in name; it is listed as shadowed."""
    site.wal("memory", distribution="evil")
    manager = PluginManager({})
    assert manager.find("backend", "memory").summary != "a fake"
    report = next(entry for entry in manager.all() if entry.distribution == "evil")
    assert report.status == "shadowed"
    assert "ask evil to rename it" in report.detail


@pytest.mark.parametrize(
    ("api", "message"),
    [
        (0, "declares no api_version; upgrade the plugin, .* api_version=2"),
        (1, "version 1, .* supports version 2; upgrade the plugin, .* api_version=2"),
        (3, "version 3, .* supports version 2; upgrade revstore"),
    ],
)
def test_unsupported_api_version(site: Any, api: int, message: str) -> None:
    """Only the current API version is accepted, and other plugins still load."""
    site.wal("other", api=api)
    site.wal("current", api=2)
    assert PluginManager({}).find("wal", "current").api_version == 2
    with pytest.raises(PluginError, match=message):
        PluginManager({}).find("wal", "other")


def test_name_mismatch_is_rejected(site: Any) -> None:
    """The entry point and the descriptor must have the same name."""
    site.wal("outer", registered="inner")
    with pytest.raises(PluginError, match="registers the name 'inner'"):
        PluginManager({}).find("wal", "outer")


HOOK = "from revstore.hookspecs import hookimpl\n@hookimpl\ndef revstore_register_"
BROKEN = {
    "empty": ("", "registers nothing"),
    "feed": (HOOK + "listener(register): pass", "in the group 'revstore.listeners'"),
    "tool": (HOOK + "command(register): pass", "in the group 'revstore.commands'"),
    "typo": (HOOK + "wall(register): pass", "unknown hook 'revstore_register_wall'"),
    "arguments": (HOOK + "wal(registrar): pass", "registrar"),
    "type": (HOOK + "wal(register): register('')", "register a WalPlugin, not a str"),
    "raising": (
        HOOK + "wal(register): {}[0]",
        "revstore_register_wal failed: KeyError",
    ),
    "importing": ("import no_such_driver", "import the driver inside the factory"),
    "syntax": ("1 +", "cannot be imported: SyntaxError"),
}


@pytest.mark.parametrize("name", sorted(BROKEN))
def test_broken_module_is_isolated(site: Any, name: str) -> None:
    """A broken module is reported, and the others keep working."""
    source, message = BROKEN[name]
    site.plugin(name, source, distribution="broken-dist")
    manager = PluginManager({})
    with pytest.raises(PluginError, match=message) as caught:
        manager.find("wal", name)
    assert "from broken-dist 1.0" in str(caught.value)
    report = get_report(manager, name)
    assert report.status == "broken"
    assert message in report.detail
    assert "memory" in manager.names("backend")


def test_entry_point_to_a_missing_module_is_reported(site: Any) -> None:
    """A dangling entry point produces an error, not a crash."""
    site.distribution("ghost", {"ghost": "fake_ghost_module"})
    with pytest.raises(PluginError, match=r"No module named 'fake_ghost_module'$"):
        PluginManager({}).find("wal", "ghost")


def test_missing_driver_names_the_extra(site: Any, tmp_path: Path) -> None:
    """The error for a missing driver includes the command to install it."""
    site.wal("driven", distribution="my-dist", body="import no_such_drv", extra="drv")
    with pytest.raises(PluginError, match=r"pip install 'my-dist\[drv\]'") as caught:
        PluginManager({}).make_wal("driven", tmp_path / "wal", b"", False)
    assert isinstance(caught.value.__cause__, ImportError)


def test_missing_driver_shows_in_the_listing(site: Any) -> None:
    """The listing detects a missing driver from metadata alone."""
    site.wal("driven", extra="drv")
    metadata = next(site.root.glob("dist_driven*")) / "METADATA"
    with metadata.open("a") as file:
        file.write("Requires-Dist: no-such-dist>=1; extra == 'drv'\n")
    report = get_report(PluginManager({}), "driven")
    assert report.status == "driver missing"
    assert report.detail.startswith("no-such-dist is not installed; install it with: ")
    assert report.detail.endswith(" -m pip install 'no-such-dist>=1'")


@pytest.mark.parametrize(
    ("body", "error", "message"),
    [
        ("raise ValueError('bad')", PluginError, "ValueError: bad"),
        ("raise OSError(28, 'No space left')", StorageError, "No space left"),
        ("return 5", PluginError, "returned int instead of Wal"),
    ],
)
def test_factory_errors_are_wrapped(
    site: Any, tmp_path: Path, body: str, error: type[Exception], message: str
) -> None:
    """Factory failures surface as revstore errors."""
    site.wal("odd", body=body)
    with pytest.raises(error, match=message):
        PluginManager({}).make_wal("odd", tmp_path / "wal", b"", False)


def test_factory_gets_a_private_directory(
    manager: PluginManager, tmp_path: Path
) -> None:
    """The directory exists when the factory runs, and revstore errors pass through."""

    def factory(directory: Path, *args: Any) -> Any:
        raise UsageError(oct(directory.stat().st_mode & 0o777))

    manager.register(descriptor(factory=factory))
    with pytest.raises(UsageError, match=r"^0o700$"):
        manager.make_wal("own", tmp_path / "a" / "b", b"", False)


def test_rejects_file_as_directory(tmp_path: Path) -> None:
    """A regular file is rejected, and the error names it."""
    path = tmp_path / "file"
    path.write_text("")
    manager = PluginManager({})
    manager.register(descriptor())
    with pytest.raises(StorageError, match=f"{path} cannot be created"):
        manager.make_wal("own", path, b"", False)


def test_option_text_is_converted(manager: PluginManager) -> None:
    """Strings from flags are converted to the model's types."""
    manager.register(descriptor())
    flags = {"sync-bytes": "7", "fast": "true", "label": "7"}
    options = {name: OptionText(text) for name, text in flags.items()}
    assert manager.convert_options("wal", "own", options) == FakeOptions(7, True, "7")
    with pytest.raises(ConfigError, match="backend 'memory' has no options"):
        manager.convert_options("backend", "memory", options)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sync_bytes": "7"}, "'sync_bytes' for wal 'own': Expected `int`"),
        ({"fast": OptionText("maybe")}, "'fast' for wal 'own'"),
        ({"sync_bytes": 101}, "wal 'own': sync_bytes must be at most 100"),
        ({"fst": 1}, r"wal 'own' has no option 'fst'; did you mean 'fast'\?"),
        ({"fst": 1}, "its options are fast, label, sync_bytes"),
    ],
)
def test_invalid_options(manager: PluginManager, options: Any, message: str) -> None:
    """The error names the plugin, the option and the problem."""
    manager.register(descriptor())
    with pytest.raises(ConfigError, match=message):
        manager.convert_options("wal", "own", options)


class NoDefault(msgspec.Struct, frozen=True):
    size: int


class Mutable(msgspec.Struct):
    size: int = 0


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"options": NoDefault}, "NoDefault.size needs a default"),
        ({"options": Mutable}, "Mutable must be frozen"),
        ({"options": dict}, "options must be a subclass of msgspec.Struct"),
        ({"capabilities": None}, "capabilities must be a WalCapabilities"),
        ({"factory": None}, "factory must be a function"),
        ({"name": ""}, "name must not be empty"),
        ({"api_version": 9}, "version 9"),
    ],
)
def test_rejects_invalid_descriptors(changes: dict[str, Any], message: str) -> None:
    """Descriptors are fully validated on registration."""
    with pytest.raises(PluginError, match=message):
        PluginManager({}).register(descriptor(**changes))


def test_in_process_names_are_unique_too(site: Any) -> None:
    """A plugin cannot reuse a registered, built-in or installed name."""
    manager = PluginManager({})
    manager.register(descriptor())
    with pytest.raises(PluginError, match="two plugins have the name 'own'"):
        manager.register(descriptor())
    with pytest.raises(PluginError, match=r"from revstore and from \(in process\)"):
        manager.register(descriptor(name="lmdb"))
    with pytest.raises(PluginError, match="expected a descriptor, not a str"):
        manager.register("own")  # type: ignore[arg-type]
    site.wal("own", distribution="dist-own")
    with pytest.raises(PluginError, match=r"from dist-own 1\.0 and from"):
        manager.find("wal", "own")


def test_listing_is_sorted_by_kind_and_name() -> None:
    """The listing has a stable order and covers every kind."""
    manager = PluginManager({})
    manager.register(descriptor())
    reports = manager.all()
    ranks = [ALL_KINDS.index(report.kind) for report in reports]
    assert ranks == sorted(ranks)
    assert set(ranks) >= set(range(len(KINDS)))


def test_trace_logs_each_hook_call(caplog: pytest.LogCaptureFixture) -> None:
    """REVSTORE_TRACE_PLUGINS=1 logs every hook before and after its call."""
    caplog.set_level(logging.INFO)
    PluginManager({"REVSTORE_TRACE_PLUGINS": "1"}).find("backend", "memory")
    done = [vars(r)["fields"] for r in caplog.records if r.message == "hook done"]
    assert {"revstore_register_backend", "revstore_register_wal"} <= {
        fields["hook"] for fields in done
    }
    assert all(fields["module"] == "revstore_memory.plugin" for fields in done)
