"""The plugin docs match the code, and their examples run."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from revstore import hookspecs
from revstore.errors import PluginError
from revstore.plugin import KINDS, PluginManager
from revstore.plugin.commands import find_commands
from revstore.plugin.kinds import HOOKS, get_interface
from revstore_conformance.reference import clauses, methods, with_interfaces
from tests.support.manual import page, section

API = "reference/plugin-api.md"
INTERFACES = "reference/interfaces.md"


def examples(title: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", section(API, title), re.DOTALL)


def heading(hook: str) -> str:
    signature = str(inspect.signature(getattr(hookspecs, hook))).replace("'", "")
    return f"`{hook}{signature}`"


def test_registration_example() -> None:
    """The page's example registers a plugin and opens a backend."""
    (example,) = examples("Without a distribution")
    exec(example, {})


ALL_HOOKS = {
    *HOOKS.values(),
    "revstore_register_command",
    "revstore_register_listener",
    "revstore_register_renderer",
}


@pytest.mark.parametrize("hook", sorted(ALL_HOOKS))
def test_each_hook_is_documented_with_its_signature(hook: str) -> None:
    """Each hook's heading is its exact signature, and there are no other hooks."""
    assert f"### {heading(hook)}\n" in page(API)
    hooks = {name for name in vars(hookspecs) if name.startswith("revstore_register_")}
    assert hooks == ALL_HOOKS


CAPABILITIES = {
    "wal": "persistent=False",
    "consensus": "multi_member=False",
    "transport": "clients=True",
}


def example_for(kind: str) -> str:
    """Return the backend's example, changed as the section on this kind says."""
    text = section(API, heading(HOOKS[kind]))
    (parameters,) = re.findall(r"`factory\((.*?)\)`", text)
    (prefix,) = re.findall(r"`(\w+)Capabilities`", text)
    example = examples("Hooks")[0]
    if kind == "backend":
        assert f"def make({parameters}):" in example
        return example
    example = re.sub(r"def make\(.*\)", f"def make({parameters})", example)
    example = re.sub(r"durability_max=.*", CAPABILITIES[kind], example)
    example = example.replace(", Durability", "")
    return example.replace("Backend", prefix).replace("backend", kind)


@pytest.mark.parametrize("kind", KINDS)
def test_hook_examples_register_and_report_missing_driver(
    site: Any, kind: str, tmp_path: Path
) -> None:
    """The example is a valid plugin of each kind, and reports its missing driver."""
    example = example_for(kind)
    site.distribution("mine-dist", {"mine": "fake_mine"})
    site.module("fake_mine", example)
    manager = PluginManager({})
    report = next(entry for entry in manager.all() if entry.name == "mine")
    assert (report.kind, report.status) == (kind, "ok")
    assert "some_driver" not in sys.modules
    start: Any = None
    factories: dict[str, Callable[[], object]] = {
        "backend": lambda: manager.make_backend("mine", tmp_path, []),
        "wal": lambda: manager.make_wal("mine", tmp_path, b"", False),
        "consensus": lambda: manager.make_consensus("mine", start),
        "transport": lambda: manager.make_transport("mine"),
    }
    with pytest.raises(PluginError, match=r"pip install 'mine-dist\[driver\]'"):
        factories[report.kind]()


def test_command_example_registers(site: Any) -> None:
    """The command is found in the group that the page names."""
    (example,) = examples(heading("revstore_register_command"))
    (group,) = re.findall(r"^\| command \| `(.*?)`", page(API), re.MULTILINE)
    site.module("fake_command", example)
    site.distribution("mine-dist", {"inspect": "fake_command"}, group)
    assert "inspect" in find_commands({})[0]


def test_interfaces_page_is_up_to_date() -> None:
    """The page is current; regenerate it with ``make fix``."""
    text = page(INTERFACES)
    assert with_interfaces(text) == text


def test_every_clause_and_method_is_on_the_page() -> None:
    """The generator covers every clause and method in the interfaces."""
    text = page(INTERFACES)
    for kind in KINDS:
        module = sys.modules[get_interface(kind).__module__]
        numbers = re.findall(r"^([A-Z]-\d\d)  ", module.__doc__ or "", re.MULTILINE)
        assert len(numbers) > 5
        assert list(clauses(module)) == numbers
        assert all(f"**{number}**" in text for number in numbers)
        expected = get_interface(kind).__abstractmethods__  # type: ignore[attr-defined]
        assert set(methods(get_interface(kind))) == set(expected)


def test_rejects_page_without_markers() -> None:
    """A page without markers is not overwritten."""
    with pytest.raises(ValueError, match="needs the markers"):
        with_interfaces("# Interfaces\n")
