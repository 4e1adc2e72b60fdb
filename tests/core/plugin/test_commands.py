"""Commands that other distributions add to the command line."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

import revstore_commands.ctl.plugin
from revstore.cli import main as command_line
from revstore.plugin.commands import find_commands

HOOK = """
    from revstore.hookspecs import CommandPlugin, hookimpl

    @hookimpl
    def revstore_register_command(register):
        register(CommandPlugin(name="greet", summary="Say hello.", target="{target}"))
"""
COMMAND = """
    import click

    @click.command()
    def greet():
        click.echo("hello")
"""


@pytest.fixture(autouse=True)
def _clear_command_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_line.cli, "_plugins", command_line._plugin_commands)


def add(site: Any, distribution: str, target: str = "fake_greet:greet") -> None:
    """Install a distribution that provides a ``greet`` command."""
    module = f"fake_{distribution}"
    site.distribution(distribution, {"any": module}, group="revstore.commands")
    site.module(module, HOOK.format(target=target))


def test_command_is_imported_lazily(site: Any, capsys: Any) -> None:
    """The help shows the summary only; the command is imported when it is used."""
    add(site, "one")
    site.module("fake_greet", COMMAND)
    assert command_line.main(["--help"]) == 0
    assert "  Say hello." in capsys.readouterr().out
    assert "fake_greet" not in sys.modules
    assert command_line.main(["greet"]) == 0
    assert capsys.readouterr().out == "hello\n"


def test_missing_command_names_what_to_install(site: Any, capsys: Any) -> None:
    """If a command cannot be imported, the error names the distribution to install."""
    add(site, "one", "fake_absent:greet")
    assert command_line.main(["greet"]) == 1
    assert "-m pip install one" in capsys.readouterr().err


def test_own_commands_cannot_be_replaced_or_broken(site: Any) -> None:
    """``ctl`` is revstore's whatever is installed, and imports no other plugin."""
    site.distribution("aaa", {"aaa": "fake_aaa"}, group="revstore.commands")
    source = Path(revstore_commands.ctl.plugin.__file__).read_text()
    site.module("fake_aaa", source.replace("revstore_commands.ctl.", "fake_absent."))
    assert find_commands({}, name="ctl")[0]["ctl"].distribution == "revstore"
    assert "fake_aaa" not in sys.modules
    assert find_commands({})[1] == ["command 'ctl' from aaa is shadowed by revstore"]


def test_broken_and_shadowed_commands_are_reported(site: Any) -> None:
    """A broken module does not affect other commands; the first duplicate wins."""
    add(site, "one")
    add(site, "two", "fake_other:greet")
    site.distribution("three", {"any": "fake_three"}, group="revstore.commands")
    site.module("fake_three", "1 / 0")
    commands, problems = find_commands({})
    assert commands["greet"].distribution == "one"
    broken, shadowed = sorted(problems)
    assert shadowed == "command 'greet' from two is shadowed by one"
    assert broken.startswith("cannot load commands from three 1.0: ZeroDivision")
