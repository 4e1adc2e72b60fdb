"""The generated reference pages, and shell completion."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from revstore.plugin.listeners import listener_flags
from revstore_member.server.config import unsupported
from revstore_member.server.config.all_flags import known_flags
from tests.support.manual import page
from tests.support.process import run_command
from tests.support.repository import REPOSITORY
from tests.tools.reference import NOTICE

PAGES = REPOSITORY / "docs/reference"
DOCUMENT = (sys.executable, "-m", "tests.tools.reference")


@pytest.mark.slow
def test_pages_are_current():
    """To fix, run ``python -m tests.tools.reference``; the terminal does not matter."""
    run_command(*DOCUMENT, "--check", PAGES, env={**os.environ, "COLUMNS": "40"})


@pytest.mark.slow
def test_missing_pages_are_reported_and_written(tmp_path):
    """The generator covers built-in, self-parsing and plugin commands."""
    run_command(*DOCUMENT, "--check", tmp_path, status=1)
    run_command(*DOCUMENT, tmp_path)
    text = (tmp_path / "commands.md").read_text()
    for command in ("serve", "ctl lease grant", "config show", "bench compare"):
        assert f"Usage: revstore {command} " in text
    assert "| `readers_max` | integer |" in (tmp_path / "plugin-options.md").read_text()
    assert "| `--archive` | url |" in (tmp_path / "settings.md").read_text()


@pytest.mark.parametrize(
    "name", ["commands", "interfaces", "plugin-options", "settings"]
)
def test_generated_pages_say_so(name):
    """The notice keeps people from editing what ``make fix`` overwrites."""
    assert NOTICE in page(f"reference/{name}.md")


def test_each_server_flag_has_one_row():
    """The rows are exactly the flags that the server accepts."""
    rows = re.findall(r"^\| `--(.*?)` \|", page("reference/settings.md"), re.MULTILINE)
    accepted = {*known_flags(), *listener_flags()} - unsupported.REMOVED.keys()
    assert sorted(rows) == sorted(accepted)
    assert options_in(command_sections()["revstore serve"]) == {}


def command_sections():
    """Return the text below each heading of the commands page."""
    _, *parts = re.split(r"(?m)^##+ (.*)\n", page("reference/commands.md"))
    return dict(zip(parts[::2], parts[1::2], strict=True))


def options_in(text):
    """Map each option's long names to its help, which lacks the white space."""
    entries = re.findall(r"^  (-\S+(?: \S+)*)(.*(?:\n {3,}.*)*)", text, re.MULTILINE)
    return {
        tuple(re.findall(r"--[\w-]+", names)): "".join((names + rest).split())
        for names, rest in entries
    }


def test_shared_options_are_described_once():
    """No two commands show an option with the same help."""
    listed = [options_in(text).values() for text in command_sections().values()]
    counts = Counter(option for options in listed for option in options)
    assert counts
    assert [option for option, count in counts.items() if count > 1] == []


@pytest.mark.slow
def test_every_option_is_described_or_linked(cli):
    """A command's section, its links and its groups have exactly its real help."""
    sections = command_sections()
    for path, text in sections.items():
        if path == "revstore serve":
            continue
        found = options_in(text)
        for flags, target in re.findall(r"^- (.*): see \[(.*?)\]", text, re.MULTILINE):
            described = options_in(sections[target]).items()
            found |= {names: h for names, h in described if f"`{names[0]}`" in flags}
        groups = [sections[name] for name in sections if path.startswith(f"{name} ")]
        implied = options_in("".join(groups)).values()
        real = options_in(cli.out(f"{path.removeprefix('revstore')} --help"))
        for options in (real, found):
            options.pop(("--help",), None)
        assert found == {n: h for n, h in real.items() if h not in implied}, path


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ser", "plain,serve"),
        ("ctl lease keep", "plain,keep-alive"),
        ("ctl get --sort-by val", "plain,value"),
        ("serve --name a --quota", "plain,--quota-backend-bytes"),
        ("serve --backend ro", "plain,rocksdb"),
        ("config show --profile k", "plain,kubernetes"),
        ("serve --config se", "file,se"),
    ],
)
def test_candidates(cli, monkeypatch, line, expected):
    """Commands, options, server flags and their values are completed."""
    monkeypatch.setenv("_REVSTORE_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", f"revstore {line}")
    monkeypatch.setenv("COMP_CWORD", str(len(line.split())))
    assert cli.out("") == f"{expected}\n"


SESSIONS = {
    "bash": 'eval "$(revstore completion bash)"; COMP_WORDS=(revstore serve --quota); '
    'COMP_CWORD=2; _revstore_completion revstore; echo "${COMPREPLY[@]}"',
    "zsh": 'compdef() { :; }; _describe() { print -l -- "${(@P)3}"; }; '
    'eval "$(revstore completion zsh)"; words=(revstore serve --quota); CURRENT=3; '
    "_revstore_completion",
    "fish": "revstore completion fish | source; complete -C 'revstore serve --quota'",
}


@pytest.mark.slow
@pytest.mark.parametrize("shell", SESSIONS)
def test_scripts_work_in_their_shells(shell, tmp_path):
    """A real shell loads the script and completes a server flag."""
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    result = subprocess.run(
        [shell, "-c", SESSIONS[shell]],
        env={"PATH": path, "HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.stdout.startswith("--quota-backend-bytes"), result.stderr
