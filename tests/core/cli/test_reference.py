"""The generated reference pages, and shell completion."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.process import run_command
from tests.support.repository import REPOSITORY

DOCS = REPOSITORY / "docs"
DOCUMENT = (sys.executable, "-m", "tests.tools.reference")


@pytest.mark.slow
def test_pages_are_current():
    """To fix, run ``python -m tests.tools.reference``; the terminal does not matter."""
    run_command(*DOCUMENT, "--check", DOCS, env={**os.environ, "COLUMNS": "40"})


@pytest.mark.slow
def test_missing_pages_are_reported_and_written(tmp_path):
    """The generator covers built-in, self-parsing and plugin commands."""
    shutil.copy(DOCS / "configuration.md", tmp_path)
    run_command(*DOCUMENT, "--check", tmp_path, status=1)
    run_command(*DOCUMENT, tmp_path)
    page = (tmp_path / "commands.md").read_text()
    for command in ("serve", "ctl lease grant", "config show", "bench compare"):
        assert f"Usage: revstore {command} " in page
    assert "| `readers_max` | integer |" in (tmp_path / "plugin-options.md").read_text()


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
