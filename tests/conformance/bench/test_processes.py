"""Measurements in separate processes take turns."""

from __future__ import annotations

from pathlib import Path

import pytest

from revstore_bench.processes import MeasurementError, run_in_process, run_in_turns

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
    with pytest.raises(MeasurementError, match=r"without a result \(status 1\)"):
        dead.result()


@pytest.mark.slow
def test_a_fatal_signal_is_named() -> None:
    """A kill for lack of memory can be told from a crash."""
    with pytest.raises(MeasurementError, match=r"without a result \(signal 9\)"):
        run_in_process(exec, "import os; os.kill(os.getpid(), 9)")
