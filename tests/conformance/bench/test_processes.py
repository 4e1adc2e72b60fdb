"""Measurements in separate processes take turns."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_bench.processes import MeasurementError, run_in_turns

PROGRAM = """
import os
from revstore_bench.processes import end_turn
for letter in {letters!r}:
    if letter == "!":
        os._exit(1)
    with open({path!r}, "a") as file:
        file.write(letter)
    end_turn()
"""


@pytest.mark.slow
def test_processes_alternate(tmp_path: Path) -> None:
    """Processes strictly alternate; if one dies, the others are unaffected."""
    path = tmp_path / "turns"
    programs = [PROGRAM.format(letters=s, path=str(path)) for s in ("aaa", "b!", "cc")]
    first, dead, _ = run_in_turns(exec, programs)
    assert path.read_text() == "abcaca"
    assert first.result() is None
    with pytest.raises(MeasurementError, match="without a result"):
        dead.result()
