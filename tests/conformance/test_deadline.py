"""Sampling a check's stack does not disturb the check."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import gc, time
from revstore_conformance.deadline import note_progress, run_with_deadline

class Garbage:
    def __init__(self):
        self.cycle = self

    def __del__(self):
        time.sleep(0)

def descend(depth):
    if depth:
        return descend(depth - 1)
    Garbage()
    time.sleep(0)

def check():
    for round in range(300):
        note_progress()
        descend(round * 7 % 60)

gc.freeze()
gc.set_threshold(10, 1, 1)
for _ in range(30):
    run_with_deadline(check, 0.002)
assert gc.isenabled()
"""


@pytest.mark.slow
def test_finalizers_that_switch_threads_cause_no_crash():
    """The check enters and leaves frames while the sampler's collections run."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
