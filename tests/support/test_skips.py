"""In CI, a test cannot be skipped for a missing tool."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.repository import REPOSITORY
from tests.support.skips import VARIABLE

TESTS = """
import pytest
from tests.support import kubernetes, releases

@pytest.mark.skipif(True, reason="needs some-program")
def test_program(): pass

@pytest.fixture
def server(): pytest.skip("some-server is not installed")

def test_fixture(server): pass

def test_module(): pytest.importorskip("some_module")

def test_release(tmp_path): releases.unpack("0" * 40, tmp_path)

def test_soak(): pytest.skip(kubernetes.NO_APISERVER)

def test_machine(): pytest.skip("needs root")

@pytest.mark.xfail
def test_expected_failure(): assert False
"""
MISSING = {"test_program", "test_fixture", "test_module", "test_release", "test_b.py"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "failures"),
    [("", set()), ("required", MISSING), ("all", MISSING | {"test_soak"})],
)
def test_missing_tools(tmp_path, mode, failures):
    """A marker, a fixture, a test and a whole module are all held to the rule."""
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text("import pytest\npytest.importorskip('nothing')")
    options = ("-ptests.conftest", "-rfE", "--continue-on-collection-errors")
    result = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env={**os.environ, VARIABLE: mode, "PYTHONPATH": f"{REPOSITORY}"},
        capture_output=True,
        text=True,
    )
    failed = re.findall(r"^(?:FAILED|ERROR) (?:\S+::)?(\S+)", result.stdout, re.M)
    assert (set(failed), result.returncode) == (failures, bool(failures)), result.stdout
