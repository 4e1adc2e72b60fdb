"""A single member with a damaged file gives right answers or a clear error."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.process import run_command
from tests.support.repository import REPOSITORY

pytestmark = pytest.mark.slow


@pytest.mark.timeout(3600)
def test_damage_never_causes_a_wrong_answer_hang_or_signal(
    tmp_path: Path, long_run: bool
) -> None:
    """Replay a seed: ``python -m tests.system.damage.sweep NEW_DIRECTORY SEED 1``."""
    trials = 2000 if long_run else 60
    command = (sys.executable, "-m", "tests.system.damage.sweep", tmp_path, 0, trials)
    output = run_command(*command, cwd=REPOSITORY)
    outcomes = json.loads(output.splitlines()[-1])
    assert "failed" not in outcomes, output
    # Much of the damage is harmless, and much of it is not.
    assert min(outcomes["right"], outcomes["error"]) > trials // 10
