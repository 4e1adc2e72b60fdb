"""Runs the command line in-process."""

from __future__ import annotations

import json
import os
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from revstore.cli.main import main


@dataclass
class Cli:
    """Runs command lines after substituting them into ``template``."""

    capsys: pytest.CaptureFixture[str]
    template: str = "{}"

    def ctl(self, endpoints: str) -> Cli:
        """Return a runner for ``revstore ctl`` commands."""
        return Cli(
            self.capsys, f"ctl {{}} --endpoints {endpoints} --command-timeout=20s"
        )

    def run(self, line: str) -> tuple[int, str, str]:
        """Run a command; return its exit code, stdout and stderr."""
        code = main(shlex.split(self.template.format(line)))
        out, err = self.capsys.readouterr()
        return code, out, err

    def out(self, line: str, code: int = 0) -> str:
        """Return stdout, asserting the exit code and that stderr is empty."""
        actual, out, err = self.run(line)
        assert (actual, err) == (code, ""), (line, out)
        return out

    def error(self, line: str, code: int = 1) -> str:
        """Return stderr, asserting that the command failed cleanly with no output."""
        actual, out, err = self.run(line)
        assert (actual, out) == (code, ""), (line, err)
        assert "Traceback" not in err
        return err

    def json(self, line: str, code: int = 0) -> Any:
        """Return a ``ctl`` command's decoded JSON output."""
        return json.loads(self.out(f"{line} --output=json", code))


@pytest.fixture
def cli(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Cli:
    """A runner in an empty directory, with no configuration in the environment."""
    for name in list(os.environ):
        if name.startswith(("REVSTORE_", "ETCD_")):
            monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    return Cli(capsys)
