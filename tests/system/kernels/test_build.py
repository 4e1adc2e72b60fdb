"""In a clone, kernels are used only if they were compiled from today's sources."""

import os
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.kernels import needs_kernels
from tests.support.process import run_command
from tests.support.repository import REPOSITORY

COMMON = Path("core/revstore/common")
STATUS = "from revstore.common import kernels; print(kernels.status())"

pytestmark = [needs_kernels, pytest.mark.slow]


def test_outdated_kernels_are_not_used(tmp_path):
    """After a pull, the old kernels once ran beside the new Python, unnoticed."""
    common = tmp_path / COMMON
    common.mkdir(parents=True)
    shutil.copy(REPOSITORY / "build_kernels.py", tmp_path)
    for name in ("kernels.py", "crc32c.h", "spans.pxd", "spans_kernel.pyx"):
        shutil.copy(REPOSITORY / COMMON / name, common)
    for package in (common, common.parent):
        (package / "__init__.py").touch()

    def build(status=0, **variables):
        script, environment = tmp_path / "build_kernels.py", os.environ | variables
        run_command(sys.executable, script, status=status, env=environment)

    def status():
        return run_command(sys.executable, "-c", STATUS, cwd=tmp_path / "core").strip()

    build()
    assert status() == "compiled"
    build(CC="false")  # There is nothing to compile.

    for name in ("spans_kernel.pyx", "spans.pxd", "crc32c.h"):
        original = (common / name).read_bytes()
        (common / name).write_bytes(original + b"\n")
        assert "make setup" in status()
        (common / name).write_bytes(original)
        assert status() == "compiled"

    # A build that stops halfway leaves a mixture, even if the change is then undone.
    (common / name).write_bytes(original + b"\n")
    build(status=1, CC="false")
    (common / name).write_bytes(original)
    assert "make setup" in status()
    build()
    assert status() == "compiled"
