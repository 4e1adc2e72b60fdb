"""Every kernel gives the same results as Python."""

import os
import sys
from itertools import count

import pytest

from revstore.common import kernels
from tests.support.kernels import needs_kernels
from tests.support.process import run_command
from tests.system.kernels import comparisons

SEEDS = 3
LONG_SEEDS = 10


@needs_kernels
@pytest.mark.parametrize("name", comparisons.NAMES)
def test_one_seed(name):
    """The kernel and Python agree on one seed."""
    assert comparisons.run(name, 0) > 0


@needs_kernels
@pytest.mark.slow
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("name", comparisons.NAMES)
def test_many_seeds(name, long_run, tmpfs_path, monkeypatch):
    """They agree on more seeds; in a long run, on ``LONG_CASES`` cases."""
    monkeypatch.setattr("tempfile.tempdir", str(tmpfs_path))
    cases, wanted = 0, comparisons.load(name).LONG_CASES if long_run else 0
    seeds = LONG_SEEDS if long_run else SEEDS
    for seed in count(1):
        cases += comparisons.run(name, seed)
        if seed >= seeds and cases >= wanted:
            break


def test_required_kernels_are_in_use():
    """CI cannot pass by skipping every comparison."""
    if os.environ.get(kernels.VARIABLE) != "required":
        pytest.skip("the kernels are optional here")
    assert kernels.status() == kernels.IN_USE


@pytest.mark.slow
def test_variable_switches_the_kernels_off():
    """``revstore version`` says why they are not in use."""
    environment = {**os.environ, kernels.VARIABLE: "0"}
    output = run_command(sys.executable, "-m", "revstore", "version", env=environment)
    assert "Kernels: none (switched off by REVSTORE_KERNELS)" in output
