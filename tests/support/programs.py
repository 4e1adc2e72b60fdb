"""Runs programs in subprocesses."""

from __future__ import annotations

import subprocess
import sys
from functools import partial
from typing import Any


def run_program(*command: str, check_stderr: bool = False, **options: Any) -> str:
    """Run a command, check that it succeeds, and return its output."""
    result = subprocess.run(command, capture_output=True, text=True, **options)
    output = result.stdout[-6000:] + result.stderr[-6000:]
    assert result.returncode == 0, f"exit status {result.returncode}\n{output}"
    assert not (check_stderr and result.stderr), result.stderr
    return str(result.stdout)


run_python = partial(run_program, sys.executable)
