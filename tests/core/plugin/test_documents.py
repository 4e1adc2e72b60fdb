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
from revstore.plugin.kinds import HOOKS, TYPES
from revstore_conformance.reference import clauses, methods, with_interfaces
from tests.support.repository import REPOSITORY

PAGES = REPOSITORY / "docs" / "plugins"


def page(name: str) -> str:
    return (PAGES / name).read_text(encoding="utf-8")


def examples(name: str) -> list[str]:
    return re.findall(r"```python\n(.*?)```", page(name), re.DOTALL)


def test_registration_example() -> None:
    """The page's example registers a plugin and opens a backend."""
    _, example = examples("writing.md")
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
    signature = str(inspect.signature(getattr(hookspecs, hook))).replace("'", "")
    assert f"## `{hook}{signature}`\n" in page("hooks.md")
    hooks = {name for name in vars(hookspecs) if name.startswith("revstore_register_")}
    assert hooks == ALL_HOOKS


@pytest.mark.parametrize("index", range(len(KINDS)))
def test_hook_examples_register_and_report_missing_driver(
    site: Any, index: int, tmp_path: Path
) -> None:
    """Each example is a valid plugin that reports its missing driver."""
    example = examples("hooks.md")[index]
    site.distribution("mine-dist", {"mine": "fake_mine"})
    site.module("fake_mine", example)
    manager = PluginManager({})
    report = next(entry for entry in manager.all() if entry.name == "mine")
    assert report.status == "ok"
    assert f"revstore_register_{report.kind}(" in example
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


def test_interfaces_page_is_up_to_date() -> None:
    """The page is current; regenerate it with ``make fix``."""
    text = page("interfaces.md")
    assert with_interfaces(text) == text


def test_every_clause_and_method_is_on_the_page() -> None:
    """The generator covers every clause and method in the interfaces."""
    text = page("interfaces.md")
    for kind in KINDS:
        module = sys.modules[TYPES[kind].interface.__module__]
        numbers = re.findall(r"^([A-Z]-\d\d)  ", module.__doc__ or "", re.MULTILINE)
        assert len(numbers) > 5
        assert list(clauses(module)) == numbers
        assert all(f"**{number}**" in text for number in numbers)
        expected = TYPES[kind].interface.__abstractmethods__  # type: ignore[attr-defined]
        assert set(methods(TYPES[kind].interface)) == set(expected)


def test_rejects_page_without_markers() -> None:
    """A page without markers is not overwritten."""
    with pytest.raises(ValueError, match="needs the markers"):
        with_interfaces("# Interfaces\n")
