"""Sends real signals at random times; thousands of them with ``--long``."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.interrupts import signals

INTERRUPTS = 60
INTERRUPTS_LONG = 3_000


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_nothing_acknowledged_is_lost(
    tmp_path: Path, backend: str, long_run: bool
) -> None:
    """The store keeps working after each interrupt, and can always be reopened."""
    wanted = INTERRUPTS_LONG if long_run else INTERRUPTS
    arguments = [str(tmp_path / "data"), backend, "1", str(wanted)]
    command = [sys.executable, "-m", signals.__name__, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}\n{done.stderr[-3000:]}"
    assert done.stdout.startswith(f"{wanted} interrupts")
