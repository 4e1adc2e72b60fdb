"""A mistake in any field of any descriptor is reported as the plugin's."""

import sys
from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import Literal

import msgspec
import pytest
from msgspec.structs import replace

from revstore import hookspecs
from revstore.errors import PluginError
from revstore.interfaces.external_log import ExternalLogDriver
from revstore.plugin import PluginManager, descriptors, listeners
from revstore.plugin.commands import Command, find_commands
from revstore.plugin.descriptors import check_fields, small_options
from revstore.plugin.doctor import diagnose
from revstore.plugin.renderers import find_renderers
from revstore.plugin.sources import BUILTIN, Source
from tests.support.repository import REPOSITORY

EXAMPLES = {
    "backend": "lmdb",
    "wal": "segment",
    "consensus": "postgres",
    "transport": "tcp",
}
KINDS = [*EXAMPLES, "command", "listener", "renderer"]


def shipped(kind):
    if kind in EXAMPLES:
        plugin = PluginManager({}).find(kind, EXAMPLES[kind])
        return replace(plugin, name="mine", api_version=2)
    if kind == "command":
        return find_commands({}, name="serve")[0]["serve"].plugin
    if kind == "listener":
        return listeners.listener_plugins()[0]
    return find_renderers()[0][0]


def mistakes(struct):
    """Yield a field's name, and a copy in which that field has another type."""
    for name in struct.__struct_fields__:
        value = getattr(struct, name)
        wrong = [object(), 1.5, [None], {1: 1}, lambda a, b, c, d, e: None]
        wrong += [b"text"] if isinstance(value, str) else ["text"]
        if isinstance(value, msgspec.Struct):
            wrong += [type(value), *(copy for _, copy in mistakes(value))]
        if isinstance(value, dict) and name != "small_options":
            wrong.append({"key": None})
        for each in wrong:
            yield name, replace(struct, **{name: each})


def load(monkeypatch, kind, plugin):
    """Load a descriptor as that of the distribution "theirs"; return the complaint."""
    module = ModuleType("fake_theirs")
    hook = hookspecs.hookimpl(lambda register: register(plugin))
    setattr(module, f"revstore_register_{kind}", hook)
    source = Source("mine", module.__name__, "theirs")
    finder = "manager" if kind in EXAMPLES else f"{kind}s"
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, module.__name__, module)
        patch.setattr(
            f"revstore.plugin.{finder}.installed_sources", lambda *_: [source]
        )
        if kind == "listener":
            warnings = []
            patch.setattr(listeners, "LOG", ModuleType("log"))
            listeners.LOG.warn = warnings.append
            listeners.listener_plugins.__wrapped__()
            return "".join(warnings)
        if kind in EXAMPLES:
            try:
                PluginManager({}).find(kind, "mine")
            except PluginError as error:
                return str(error)
            return ""
        return "".join((find_commands if kind == "command" else find_renderers)()[1])


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_wrong_type_in_each_field(kind, monkeypatch):
    """The complaint names the field and the distribution, also for a nested field."""
    complaint = partial(load, monkeypatch, kind)
    plugin = shipped(kind)
    assert complaint(plugin) == ""
    assert "must register" in complaint({"name": "mine"})
    for name, wrong in mistakes(plugin):
        text = complaint(wrong)
        assert all(word in text for word in (name, "must", "theirs")), wrong


@pytest.mark.parametrize(
    ("kind", "field", "value"),
    [
        ("wal", "name", ""),
        ("command", "target", "module.name"),
    ],
)
def test_text_that_names_nothing(kind, field, value, monkeypatch):
    """Such a field is rejected before revstore looks up the name."""
    assert "theirs" in load(monkeypatch, kind, replace(shipped(kind), **{field: value}))


def test_target_that_is_no_command():
    """The error names the distribution."""
    command = Command(replace(shipped("command"), target="os:getpid"), "theirs")
    with pytest.raises(PluginError, match="report this bug to theirs"):
        command.load()


@pytest.mark.parametrize(
    ("kind", "field", "value"),
    [
        ("wal", "small_options", {"absent": 1}),
        ("wal", "small_options", {"segment_bytes": []}),
        ("backend", "options_to_try", [{"readers_max": 9}, {"absent": 1}]),
        ("backend", "options_to_try", [{"map_bytes": "large"}]),
        ("wal", "flag_options", {"pre-vote": "absent"}),
        ("consensus", "options_unsafe_with_etcd", ["absent"]),
        (
            "consensus",
            "external_log",
            ExternalLogDriver(open=id, store_option="absent"),
        ),
    ],
)
def test_doctor_finds_wrong_options(kind, field, value, manager):
    """The plugin still loads, because a server can run without these fields."""
    manager.register(replace(shipped(kind), **{field: value}))
    (report,) = [report for report in manager.all() if report.name == "mine"]
    assert f"'mine' has a mistake in its {field}" in diagnose(manager, report)


def test_small_options_as_an_instance(manager):
    """An instance of the options class means the same as a dict."""
    plugin = shipped("wal")
    instance = plugin.options(**plugin.small_options)
    manager.register(replace(plugin, small_options=instance))
    values = small_options(manager.find("wal", "mine"))
    assert manager.convert_options("wal", "mine", values) == instance


@pytest.mark.slow
def test_shipped_descriptors_are_valid_and_documented(manager):
    """Loading does not check them. The manual gives the type of each of their fields."""
    parts = [manager.find(kind, name) for name, (kind, _) in BUILTIN.items()]
    for plugin in parts:
        descriptors.check_option_uses(plugin)
    commands = [command.plugin for command in find_commands({})[0].values()]
    page = (REPOSITORY / "docs/reference/plugin-api.md").read_text()
    tables = page.partition("## Descriptors")[2]
    for plugin in (
        *parts,
        *commands,
        *listeners.listener_plugins(),
        *find_renderers()[0],
    ):
        check_fields(plugin, type(plugin), plugin.name)
        assert [f for f in plugin.__struct_fields__ if f"`{f}`" not in tables] == []


@pytest.mark.parametrize("annotation", ["Unimported", Literal["a"], Callable[..., int]])
def test_fields_of_a_subclass_are_the_plugins_own(annotation, monkeypatch):
    """That holds for a descriptor and for its capabilities."""

    def extended(struct):
        fields = [("more", annotation, "a")]
        subclass = msgspec.defstruct(
            "Mine", fields, bases=(type(struct),), kw_only=True
        )
        return subclass(**msgspec.structs.asdict(struct))

    plugin = shipped("wal")
    plugin = extended(replace(plugin, capabilities=extended(plugin.capabilities)))
    assert load(monkeypatch, "wal", plugin) == ""
    assert "summary must" in load(monkeypatch, "wal", replace(plugin, summary=1))
