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
FAKE_COMPILER = """#!/bin/bash
if [ "${{@: -1}}" = --version ]; then echo "$FAKE_VERSION"; exit; fi
echo called >>'{calls}'
cp "${{@: -3:1}}" "${{@: -1}}"
"""
"""Records each call, and writes the C code where the module belongs."""

pytestmark = [needs_kernels, pytest.mark.slow]


def make_clone(root):
    """Copy one kernel with its loader, and return their folder."""
    common = root / COMMON
    common.mkdir(parents=True)
    shutil.copy(REPOSITORY / "build_kernels.py", root)
    for name in ("kernels.py", "crc32c.h", "spans.pxd", "spans_kernel.pyx"):
        shutil.copy(REPOSITORY / COMMON / name, common)
    for package in (common, common.parent):
        (package / "__init__.py").touch()
    return common


@pytest.mark.long
def test_outdated_kernels_are_not_used(tmp_path):
    """After a pull, the old kernels once ran beside the new Python, unnoticed."""
    common = make_clone(tmp_path)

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


@pytest.mark.long
def test_cache_serves_only_the_same_inputs(tmp_path, long_run):
    """A copy of the sources compiles nothing, and any change to it compiles again."""
    compiler, calls = tmp_path / "cc", tmp_path / "calls"
    compiler.write_text(FAKE_COMPILER.format(calls=calls))
    compiler.chmod(0o755)
    environment = os.environ | {"REVSTORE_BUILD_CACHE": str(tmp_path / "cache")}

    def compiles(clone, changed=None, **variables):
        common = make_clone(tmp_path / clone)
        if changed:
            with (common / changed).open("a") as source:
                source.write("\n")
        calls.write_text("")
        script = tmp_path / clone / "build_kernels.py"
        variables = environment | {"CC": str(compiler)} | variables
        run_command(sys.executable, script, env=variables)
        [module] = common.glob("*.so")
        assert "PyInit_spans_kernel" in module.read_text()
        return bool(calls.read_text())

    assert compiles("first")
    assert not compiles("copy")
    for name in ("crc32c.h", "spans.pxd", "spans_kernel.pyx")[: 3 if long_run else 1]:
        assert compiles(name, changed=name)
    assert compiles("flags", ARCHFLAGS="-m64")
    assert compiles("upgraded", FAKE_VERSION="2")
